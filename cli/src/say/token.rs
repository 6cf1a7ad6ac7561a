//! Tokeniser that splits a sentence into words and typed values.

/// Stop words, which are ignored wherever they appear.
const STOP_WORDS: [&str; 12] = [
    "the",
    "please",
    "pls",
    "now",
    "just",
    "kindly",
    "immediately",
    "currently",
    "asap",
    "thanks",
    "hey",
    "whole",
];
const NUMERALS: [&str; 13] = [
    "zero", "one", "two", "three", "four", "five", "six", "seven", "eight", "nine", "ten",
    "eleven", "twelve",
];
/// Nouns that can be followed by a numeric ID.
const NUMBERED: [&str; 4] = ["sector", "agent", "node", "proposal"];
const CONTRACTIONS: [(&str, &str); 9] = [
    ("can't", "can not"),
    ("won't", "will not"),
    ("n't", " not"),
    ("let's", "lets"),
    ("'s", " is"),
    ("'re", " are"),
    ("'m", " am"),
    ("'ve", " have"),
    ("'d", " would"),
];
const COUNTRIES: &str = "australia:AU brazil:BR britain:GB canada:CA china:CN france:FR germany:DE \
    india:IN ireland:IE italy:IT japan:JP kenya:KE netherlands:NL nigeria:NG norway:NO poland:PL \
    singapore:SG spain:ES sweden:SE uk:GB usa:US";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Token {
    /// A lower-case word.
    Word(String),
    /// A placeholder name and its value: `sector 7` becomes `("sector", "7")`.
    Value(&'static str, String),
}

impl Token {
    /// Tokenises a sentence. Returns `None` if a quotation is not closed.
    pub(super) fn all(sentence: &str) -> Option<Vec<Self>> {
        let mut sentence = sentence.replace(['“', '”'], "\"").replace(['‘', '’'], "'");
        if let Some((before, (quoted, after))) = sentence
            .split_once(" '")
            .and_then(|(before, rest)| Some((before, rest.rsplit_once('\'')?)))
            && !sentence.contains('"')
        {
            sentence = format!("{before} \"{quoted}\"{after}");
        }

        let mut tokens = Vec::new();
        for (index, part) in sentence.split('"').enumerate() {
            if index % 2 == 1 {
                tokens.push(Self::Value("text", part.to_owned()));
                continue;
            }

            let words = words(part);
            let words: Vec<&str> = words.iter().map(String::as_str).collect();
            let mut rest = words.as_slice();
            while let Some((token, length)) = Self::first(rest, &tokens) {
                tokens.push(token);
                rest = rest.get(length..)?;
            }
        }

        sentence
            .matches('"')
            .count()
            .is_multiple_of(2)
            .then_some(tokens)
    }

    /// Returns the first token in `words` and the number of words that it consumes.
    fn first(words: &[&str], before: &[Self]) -> Option<(Self, usize)> {
        let word = *words.first()?;
        if let Some((slot, value, length)) = named(words).or_else(|| span(words)) {
            return Some((Self::Value(slot, value), length));
        }

        let follows = |words: &[&str]| matches!(before.last(), Some(Self::Word(last)) if words.contains(&last.as_str()));
        let is_decimal = word
            .split_once('.')
            .is_some_and(|(whole, part)| is_digits(whole) && is_digits(part));

        let token = match number(word).map(|number| number.to_string()) {
            // A number that follows another value is not a row limit, e.g. the 4 in "sectors 3 and
            // 4".
            Some(_) if before.iter().any(|token| matches!(token, Self::Value(..))) => {
                Self::Word(word.to_owned())
            }
            Some(_) if follows(&["which"]) => Self::Word(word.to_owned()),
            Some(id)
                if follows(&[
                    "in", "on", "of", "for", "against", "at", "to", "from", "with", "about", "is",
                ]) =>
            {
                Self::Value("id", id)
            }
            Some(number) => Self::Value("number", number),
            None if is_decimal => Self::Value("amount", word.to_owned()),
            None => Self::Word(word.to_owned()),
        };
        Some((token, 1))
    }
}

/// Splits text into lower-case words without punctuation. Country codes keep their capitals, to
/// distinguish "in IT" from "in it".
fn words(text: &str) -> Vec<String> {
    let mut words: Vec<String> = Vec::new();
    for word in text.split_whitespace().map(|word| {
        word.trim_end_matches([',', '.', '?', '!', ':', ';'])
            .trim_start_matches('#')
    }) {
        let last = words.last().map_or("", String::as_str);
        if is_country(word) && ["in", "of", "for", "region"].contains(&last) && word != "UK" {
            words.push(word.to_owned());
            continue;
        }

        let mut word = word.to_lowercase();
        if matches!(
            (last, word.as_str()),
            ("right", "now" | "away")
                | ("for", "now")
                | ("at", "once" | "moment" | "present")
                | ("thank", "you")
        ) {
            words.pop();
            continue;
        }
        if word == "number" && NUMBERED.contains(&last) {
            continue;
        }

        if !word.starts_with(|first: char| first.is_ascii_digit() || first == '-') {
            word = word.replacen(':', " ", 1);
        }
        let word = CONTRACTIONS
            .iter()
            .fold(word, |word, (short, long)| word.replace(short, long));
        words.extend(
            word.split_whitespace()
                .filter(|word| !STOP_WORDS.contains(word) && !["-", "—", "–"].contains(word))
                .map(str::to_owned),
        );
    }
    words
}

/// Parses a named entity such as `cluster 3-2`. Returns the placeholder name, the value and the
/// number of words consumed.
fn named(words: &[&str]) -> Option<(&'static str, String, usize)> {
    let (slot, value, length) = match *words {
        ["cluster", id, ..] if is_pair(id, '-') => ("cluster", id, 2),
        ["conflict", id, ..] if is_pair(id, ':') => ("conflict", id, 2),
        ["class", letter @ ("a" | "b" | "c" | "d" | "e" | "f"), ..] => {
            return Some(("class", letter.to_uppercase(), 2));
        }
        [
            "for",
            reason @ ("maintenance" | "drill" | "testing" | "repairs"),
            ..,
        ] => ("reason", reason, 2),
        ["for" | "as", "a", reason @ ("drill" | "precaution"), ..] => ("reason", reason, 3),
        [
            skill @ ("sense" | "actuate" | "compute" | "infer" | "store" | "relay" | "review"),
            ..,
        ] => ("capability", skill, 1),
        ["gpu" | "gpus", ..] => ("class", "D", 1),
        ["humans", ..] => ("class", "F", 1),
        ["inference", ..] => ("capability", "infer", 1),
        ["storage", ..] => ("capability", "store", 1),
        ["prop", id, ..] if is_digits(id) => ("proposal", id, 2),
        [id, ..] if is_hex(id, 32) => ("event", id, 1),
        [id, ..] if is_hex(id, 64) => ("hash", id, 1),
        [code, ..] if is_country(code) => ("region", code, 1),
        [noun, id, ..] if NUMBERED.contains(&noun) => {
            return Some((
                NUMBERED.into_iter().find(|slot| *slot == noun)?,
                number(id)?.to_string(),
                2,
            ));
        }
        [name, ..] => (
            "region",
            COUNTRIES
                .split(' ')
                .find_map(|row| row.strip_prefix(name)?.strip_prefix(':'))?,
            1,
        ),
        [] => return None,
    };
    Some((slot, value.to_owned(), length))
}

/// Returns whether `word` is two numbers with `between` in the middle.
fn is_pair(word: &str, between: char) -> bool {
    word.split_once(between)
        .is_some_and(|(a, b)| is_digits(a) && is_digits(b))
}

fn is_hex(word: &str, digits: usize) -> bool {
    word.len() == digits && word.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Parses a duration such as `an hour`, `90 minutes` or `2h` into minutes. Returns the same tuple
/// as [`named`].
fn span(words: &[&str]) -> Option<(&'static str, String, usize)> {
    let (minutes, length) = match *words {
        ["half", "an", "hour", ..] | ["a", "half", "hour", ..] => (30, 3),
        ["an", "hour", "and", "a", "half", ..] => (90, 5),
        ["a", "quarter", "of", "an", "hour", ..] => (15, 5),
        [count, unit, ..] if minutes(count, unit).is_some() => (minutes(count, unit)?, 2),
        [word, ..] => {
            let (count, unit) = word.split_at_checked(word.find(char::is_alphabetic)?)?;
            (minutes(count, unit)?, 1)
        }
        [] => return None,
    };
    Some(("minutes", minutes.to_string(), length))
}

/// Converts a count and a unit, such as `2` and `hours`, to minutes.
fn minutes(count: &str, unit: &str) -> Option<u64> {
    let unit = match unit {
        "m" | "min" | "mins" | "minute" | "minutes" => 1,
        "h" | "hr" | "hrs" | "hour" | "hours" => 60,
        "d" | "day" | "days" => 1_440,
        "week" | "weeks" => 10_080,
        _ => return None,
    };

    if ["a", "an", "next"].contains(&count) {
        Some(unit)
    } else {
        number(count)?.checked_mul(unit)
    }
}

fn number(word: &str) -> Option<u64> {
    let round = [
        (15, "fifteen"),
        (20, "twenty"),
        (30, "thirty"),
        (50, "fifty"),
        (60, "sixty"),
        (90, "ninety"),
    ];
    let spelled = (0..)
        .zip(NUMERALS)
        .chain(round)
        .find(|(_, numeral)| *numeral == word);
    if is_digits(word) {
        word.parse().ok()
    } else {
        spelled.map(|(number, _)| number)
    }
}

fn is_digits(word: &str) -> bool {
    !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_digit())
}

fn is_country(word: &str) -> bool {
    word.len() == 2 && word.bytes().all(|byte| byte.is_ascii_uppercase())
}
