#!/bin/sh
# Trains a model on questions.jsonl, and compares it with the result on questions that the training has not seen.
#
#   [STUDENT=NAME] [TUNED=NAME] [MAX_TOKENS=N] sh teach.sh [OPTIONS OF `mesh30k plan run`]
#
# STUDENT is the model that serves student.gguf. The result is added as TUNED, unless a model of that name does better.
# Run the script again for a further round, which concentrates on the kinds of question that TUNED gets wrong.
set -eu
cd "$(dirname "$0")"
student=${STUDENT:-student}
tuned=${TUNED:-$student-tuned}
max_tokens=${MAX_TOKENS:-256}

fail() {
    echo "teach: $*" >&2
    exit 1
}

check() {
    mesh30k model check held-out.jsonl --set teach --max-tokens "$max_tokens" "$@"
}

[ "$tuned" != "$student" ] || fail "the result would replace the student $student; set TUNED to another name"
[ -f student/config.json ] || fail "$PWD/student/config.json is missing; save the student's Hugging Face weights in that directory"
[ -f student.gguf ] || fail "$PWD/student.gguf is missing; save the student's GGUF file under that name"

# Hold out every fifth question that has an answer. Drop repeated questions, so that none is on both sides.
: >held-out.jsonl
: >answered.jsonl
: >unanswered.jsonl
awk '
    /^[ \t\r]*$/ { next }
    !match($0, /"question"[ \t]*:[ \t]*"([^"\\]|\\.)+"/) {
        print "teach: line " NR " of questions.jsonl has no text in `question`" | "cat >&2"
        exit 1
    }
    {
        question = substr($0, RSTART, RLENGTH)
        sub(/^[^:]*:[ \t]*/, "", question)
    }
    seen[question]++ { next }
    !/"answer"[ \t]*:[ \t]*([^ \t"n]|" *[^ "])/ { print > "unanswered.jsonl"; next }
    { print > (++answers % 5 ? "answered.jsonl" : "held-out.jsonl") }
' questions.jsonl
[ -s held-out.jsonl ] || fail "questions.jsonl has fewer than 5 questions with an \`answer\`, so none can be held out; add more"

check --model "$student"

# In a further round, ask the last result the training questions. The held-out ones must not steer the training.
if mesh30k model list "$tuned" --json | tr -d ' ' | grep -F "\"name\":\"$tuned\"" >/dev/null; then
    rm -f replies.jsonl
    mesh30k model check answered.jsonl --set teach-training --max-tokens "$max_tokens" --model "$tuned" --baseline --replies replies.jsonl >&2

    # Repeat each question up to twice, by the share of wrong answers of its kind, and once more if its own answer was wrong.
    awk '
        function field(name,    text) {
            if (!match($0, "\"" name "\"[ \t]*:[ \t]*(\"([^\"\\\\]|\\\\.)*\"|[^,} \t\r]+)")) return ""
            text = substr($0, RSTART, RLENGTH)
            sub(/^[^:]*:[ \t]*/, "", text)
            return text
        }
        FILENAME == "replies.jsonl" { is_wrong[field("line")] = field("is_right") != "true"; next }
        {
            example[FNR] = $0
            kind[FNR] = field("kind") != "" ? field("kind") : field("answer")
            asked[kind[FNR]]++
            wrong[kind[FNR]] += is_wrong[FNR]
        }
        END {
            for (line = 1; line in example; line++) {
                copies = int(2 * wrong[kind[line]] / asked[kind[line]] + 0.5) + is_wrong[line]
                while (copies-- > 0) print example[line]
            }
        }
    ' replies.jsonl answered.jsonl >repeated.jsonl
    echo "teach: the training set repeats $(($(wc -l <repeated.jsonl))) questions of the kinds that $tuned got wrong" >&2
    cat repeated.jsonl >>answered.jsonl
fi

mesh30k plan run teach.plan "$@"
mesh30k model add tuned/model.gguf --name "$tuned" --replace --check teach >/dev/null
check --model "$student" --model "$tuned"
