use proptest::prelude::*;

use super::*;

const OPTIONS: &str = "Which planet is the largest?\nA) Mars\nB) Jupiter\nC) Venus\nD) Earth";

/// Each question has classes of replies. Their final answers are equal exactly within a class.
const CLASSES: &[(&str, &[&[&str]])] = &[
    (
        "A farm has 9 rows of 60 trees. How many trees does it have?",
        &[
            &[
                "540",
                "9 * 60 = 540.",
                "It has 9 x 60 = <<9*60=540>>540.0 trees\nA: 540",
                "Each row has 60. The answer is **540**.",
                "So we get $\\boxed{540}$. Check: 540 / 9 = 60.",
                "Nine rows.\n\n**Answer:** 540",
                "One row has \\boxed{60}.\nAnswer: 540。",
                "{\"reasoning\": \"9 \\times\n60\", \"answer\": 540}",
            ],
            &["-540"],
            &["5,400", "5400"],
            &["Answer: 540 or 600"],
            &["The answer is 540. Wait, it is 600."],
            &["Answer: 9\n\nAnswer: 540"],
            &["11:540"],
            &["It is not 540."],
        ],
    ),
    (
        "How far is it?",
        &[
            &["Answer: 5 km", "5 km"],
            &["Answer: 5 miles"],
            &["Answer: 5"],
            &["Answer: 1/2", "\\boxed{\\frac{1}{2}}"],
            &["Answer: 0.50", "0.5"],
        ],
    ),
    (
        "What is 2 to the power of 70?",
        &[
            &[
                "1180591620717411303424",
                r#"{"answer": 1180591620717411303424}"#,
            ],
            &["1,180,591,620,717,411,303,425"],
        ],
    ),
    (
        "Which city is it?",
        &[
            &[
                "St. Paul",
                "It lies in Minnesota.\nAnswer: **St. Paul**.",
                "**Answer: St. Paul**",
            ],
            &["Answer: St. Louis"],
            &["Answer: St. Paul or St. Louis"],
        ],
    ),
    (
        "Is there a command for it?",
        &[
            &["Answer: `rm -r /tmp`", "rm -r /tmp"],
            &["Answer: `rm -r / tmp`"],
            &["Answer: git add ."],
            &["Answer: git add"],
            &["Answer: Yes, use:\n\n```\nls -S\n```"],
            &["Answer: Yes, use:\n\n```\nrm -r *\n```"],
            &["Answer: Yes\n\nUse ls -S"],
            &["Answer: Yes\n\nRun rm -r *"],
            &["Answer: 1. Back up the disk"],
            &["Answer: 1. Format the disk"],
            &["python:3.12"],
            &["node:3.12"],
            &["Yes. Use head -5"],
            &["Yes. Use tail -5"],
        ],
    ),
    (
        "Find the roots.",
        &[
            &["They are \\boxed{1} and \\boxed{3}.", "The answer is 1,3."],
            &["They are \\boxed{-1} and \\boxed{3}."],
            &["The answer is 1, 1, 3."],
            &["\\boxed{\\frac{1+\\sqrt5}{2}}"],
            &[
                "\\boxed{1+\\frac{\\sqrt5}{2}}",
                "Answer: $1 + \\frac{\\sqrt5}{2}$",
            ],
        ],
    ),
    (
        "Rotate the matrix.",
        &[
            &["<answer>\n1 2\n3 4\n</answer>", "Answer:\n1 2\n3 4"],
            &["<answer>\n1 2\n4 3\n</answer>"],
            &["<answer>1 2 3 4</answer>"],
        ],
    ),
    (
        OPTIONS,
        &[
            &[
                "B",
                "B) Jupiter",
                "A good question. The answer is (B).",
                "The answer is B. Jupiter is a gas giant.",
                "木星最大。\n答案：B",
            ],
            &["A", "Answer: A"],
            &["The answer is A, C."],
            &["The answer is A, D."],
            &["Answer: A) Mars and C) Venus"],
            &["A gas giant."],
        ],
    ),
    (
        "Reply in JSON.",
        &[
            &[
                r#"{"name": "Ana", "age": 30}"#,
                "```json\n{\"age\": 30.0,\n \"name\": \"Ana\"}\n```",
            ],
            &[r#"{"name": "Ben", "age": 30}"#],
            &[r#"{"answer": "AB"}"#, r#"{"answer": "'AB'"}"#],
            &[r#"{"answer": "Ab"}"#],
            &[r#"{"answer": "007"}"#],
            &[r#"{"answer": "7"}"#],
        ],
    ),
];

#[test]
fn final_answers_differ_only_in_their_spelling() {
    for (text, classes) in CLASSES {
        let question = Question::new(text);
        let replies = classes.concat();
        let votes = replies
            .into_iter()
            .map(|reply| (reply, question.final_answer(reply).expect(reply)));
        let mut groups: Vec<_> = tally(votes).into_iter().map(|it| it.voters).collect();
        let mut expected = classes.to_vec();
        groups.sort();
        expected.sort();
        assert_eq!(groups, expected);
    }
}

#[test]
fn unmarked_text_of_several_lines_has_no_final_answer() {
    for reply in [
        "",
        "Yes, use:\n```\nls -S\n```",
        "Apples: 3\nPears: 5",
        "1\n2\n3",
        "host: a.example\nport: 22",
        "Use ls.\n**Answer:** **",
        "def f():\n    return {\"answer\": result}",
        "connect()\nretries = 3",
    ] {
        assert_eq!(Question::new("").final_answer(reply), None, "{reply}");
    }
}

#[test]
fn grade_states_its_basis() {
    use Basis::{FinalAnswer, Lenient, Search, Unread};

    for (question, known, reply, is_right, basis) in [
        (
            "",
            "Istanbul|Constantinople",
            "Constantinople",
            true,
            FinalAnswer,
        ),
        (
            "",
            "ascii",
            "<answer>non ascii</answer>",
            false,
            FinalAnswer,
        ),
        ("", "4", "\\boxed{4, 9}", false, FinalAnswer),
        ("", "AB", "Answer: Ab", false, FinalAnswer),
        ("", "11:15", "11:15", true, FinalAnswer),
        ("", "5", "Answer: 5 or more", false, FinalAnswer),
        ("", "1 2", "<answer>1 2\n3 4</answer>", false, FinalAnswer),
        ("", "42", "Answer: 42\nIt is 6 * 7.", true, Lenient),
        ("", "Apple Inc.", "**Answer: Apple Inc**.", true, Lenient),
        ("", "b", "Answer: b) Jupiter", true, Lenient),
        ("", "8", "18", false, FinalAnswer),
        ("", "2.5", "Answer: 2.50 km", true, Lenient),
        ("", "Mercury", "Answer: mercury", true, Lenient),
        (
            "",
            "Mercury",
            "Only one is liquid. It is mercury.",
            true,
            Search,
        ),
        ("", "1200", "She pays $1,200.00 a year.", true, Search),
        ("", "5", "It has 5.5 or -5 or 15.", false, Search),
        ("", "北京", "中国的首都是北京。", true, Search),
        (OPTIONS, "B", "Either B or C.", false, Unread),
    ] {
        let known: Vec<String> = known.split('|').map(str::to_owned).collect();
        let grade = Question::new(question).grade(reply, &known);
        assert_eq!(grade, Grade { is_right, basis }, "{reply}");
    }
}

#[test]
fn own_marker_replaces_the_built_in_ones() {
    let question = Question::new("").with_marker(regex::Regex::new("=> (.*);").unwrap());
    let answer = question.final_answer("=> 5; Answer: 6").unwrap();
    assert_eq!(answer.text(), "5");
    assert_eq!(question.final_answer("Answer: 6"), None);
}

proptest! {
    #[test]
    fn any_text_is_read_and_displays_as_one_line(
        question in "(A\\) |B\\) |[ -~é\n]){0,20}",
        reply in "(answer is|Answer:|\"answer\":|</?answer>|\\\\boxed\\{|[0-9]|[ -~é−：\n]){0,60}",
    ) {
        let question = Question::new(&question);
        question.grade(&reply, std::slice::from_ref(&reply));
        question.vote(&reply);
        if let Some(answer) = question.final_answer(&reply) {
            prop_assert!(!answer.to_string().contains('\n'));
        }
    }

    #[test]
    fn marked_answers_with_different_letters_or_digits_never_agree(
        left in "[a-cA-C1-3][a-cA-C1-3 ,.()*-]{0,6}",
        right in "[a-cA-C1-3][a-cA-C1-3 ,.()*-]{0,6}",
        form in prop::sample::select(vec!["<answer>@</answer>", "\\boxed{@}", "{\"answer\": \"@\"}"]),
    ) {
        let question = Question::new("What is it?");
        let letters = |text: &str| text.replace(|it: char| !it.is_alphanumeric(), "");
        if question.final_answer(&form.replace('@', &left)) == question.final_answer(&form.replace('@', &right)) {
            prop_assert_eq!(letters(&left), letters(&right));
        }
    }
}
