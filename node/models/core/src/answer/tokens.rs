//! Splits a text into sentences of numbers, clock times, words and symbols.

use std::borrow::Cow;
use std::sync::LazyLock;

use regex::{Captures, Regex};

use crate::pattern::pattern;

/// Only this much of the start and of the end of a text is read, in bytes.
const EDGE_BYTES: usize = 8 << 10;
/// A full stop after one of these does not end a sentence.
const ABBREVIATIONS: &str = "mr mrs ms dr st mt vs approx";
const NUMBER_WORDS: &str = "zero one two three four five six seven eight nine ten eleven twelve \
    thirteen fourteen fifteen sixteen seventeen eighteen nineteen";
const TENS: &str = "twenty thirty forty fifty sixty seventy eighty ninety";
const CALENDAR_WORDS: &str = "january february march april may june july august september october \
    november december monday tuesday wednesday thursday friday saturday sunday bce";
const SCALES: [(&str, u8); 5] = [
    ("hundred", 2),
    ("thousand", 3),
    ("million", 6),
    ("billion", 9),
    ("trillion", 12),
];
/// The spellings of each unit that two replies may confuse. The first is its name.
const UNITS: [&str; 34] = [
    "mm millimeter millimetre",
    "cm centimeter centimetre",
    "m meter metre",
    "km kilometer kilometre",
    "inch inches",
    "ft foot feet",
    "yd yard",
    "mile",
    "mg milligram",
    "g gram",
    "kg kilogram",
    "oz ounce",
    "lb pound",
    "ml milliliter millilitre",
    "liter litre",
    "second sec",
    "minute min",
    "hour hr h",
    "day",
    "week",
    "month",
    "year",
    "cent",
    "dollar",
    "euro",
    "percent",
    "°C c celsius",
    "°F f fahrenheit",
    "K k kelvin",
    "mph",
    "kB kb kilobyte",
    "MB mb megabyte",
    "GB gb gigabyte",
    "TB tb terabyte",
];

static TOKEN: LazyLock<Regex> = LazyLock::new(|| {
    pattern(
        r"(?x)
          (?<hour>[0-9]{1,2}) (?<rest>(?::[0-9]{2}){1,2}) (?:\ ?(?<half>[aApP])\.?[mM](?-u:\b))?
        | (?<whole_hour>[0-9]{1,2}) \ ?(?<whole_half>[aApP])\.?[mM](?-u:\b)
        | (?<sign>(?-u:\B)-\$?)? (?:(?<whole>[0-9]+)\ )?? (?<dividend>[0-9]+)/(?<divisor>[0-9]+(?:\.[0-9]+)?)
        | (?<minus>(?-u:\B)-\$?)?
          (?<digits>[0-9]{1,3}(?:,[0-9]{3})+(?:\.[0-9]+)? | [0-9]+(?:[.,][0-9]+)* | (?-u:\B)\.[0-9]+)
          (?:(?:st|nd|rd|th)(?-u:\b))?
        | (?<word>[\p{Han}\p{Hiragana}] | \p{L}[[\p{L}\p{M}0-9'’]--[\p{Han}\p{Hiragana}]]*(?:\+\+|\#)?)
        | [^\s]
        | \n",
    )
});
static FRACTION: LazyLock<Regex> =
    LazyLock::new(|| pattern(r"\\[dt]?frac\{([^{}]*)\}\{([^{}]*)\}"));
/// Markdown's and LaTeX's formatting, and the calculator calls that models have learned from GSM8K.
static MARKUP: LazyLock<Regex> = LazyLock::new(|| {
    pattern(
        r"(?m)\*\*|`|<<[^<>\n]*>>|\\(?:left|right|[()\[\],!])|\{,\}|\\([$%])|\\(?:text|mathbf|mathrm)\{([^{}]*)\}|^ *[-*•] ",
    )
});
/// Emphasis and inline formulas. A dollar sign before a digit closes no formula.
static DELIMITED: LazyLock<Regex> =
    LazyLock::new(|| pattern(r"(?-u:\B)\*(\p{L}[^*\n]*)\*(?-u:\B)|\$([^$\n]+)\$([^0-9]|$)"));

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Token {
    /// `value` has one spelling for each number: no separators, and no needless zeros.
    Number {
        value: String,
        /// As the reply has it.
        text: String,
        unit: Option<&'static str>,
        /// The second unit of a rate, such as the hour in `km/h`.
        per: Option<&'static str>,
    },
    /// With the hours from 0 to 23, as `9:05`.
    Time(String),
    Word {
        text: String,
        lowercase: String,
    },
    Symbol(char),
}

impl Token {
    /// Returns the text by which the token is compared. A symbol has none.
    pub(super) fn key(&self) -> Option<&str> {
        match self {
            Self::Number { value: key, .. }
            | Self::Time(key)
            | Self::Word { lowercase: key, .. } => Some(key),
            Self::Symbol(_) => None,
        }
    }

    /// Returns whether this is one of `words`, which are separated by spaces.
    pub(super) fn is_any_of(&self, words: &str) -> bool {
        matches!(self, Self::Word { lowercase, .. } if words.split(' ').any(|word| word == lowercase))
    }

    pub(super) const fn is_number(&self) -> bool {
        matches!(self, Self::Number { .. })
    }

    pub(super) fn is_lowercase_word(&self) -> bool {
        matches!(self, Self::Word { text, .. } if text.starts_with(char::is_lowercase))
    }

    pub(super) fn is_negation(&self) -> bool {
        self.is_any_of("not no never neither nor cannot")
            || self.key().is_some_and(|word| word.ends_with("n't"))
    }

    /// Returns whether this is a number, a time, a month or a day of the week.
    pub(super) fn is_value(&self) -> bool {
        matches!(self, Self::Number { .. } | Self::Time(_))
            || (self.is_any_of(CALENDAR_WORDS) && !self.is_lowercase_word())
    }

    fn number(value: String, text: &str) -> Self {
        Self::Number {
            value,
            text: text.to_owned(),
            unit: None,
            per: None,
        }
    }

    /// Reads a word. `one` stays a word, because it is usually a pronoun.
    fn word(text: &str) -> Self {
        let text = text.replace('’', "'");
        let text = text
            .trim_end_matches("'s")
            .trim_end_matches('\'')
            .to_owned();
        let lowercase = text.to_lowercase();
        let position = |words: &str| words.split(' ').position(|word| word == lowercase);
        if let Some(value) = position(NUMBER_WORDS)
            .filter(|value| *value != 1)
            .or(position(TENS).map(|at| 20 + 10 * at))
        {
            return Self::number(value.to_string(), &value.to_string());
        }
        let is_short = |month: &&str| {
            text.starts_with(char::is_uppercase) && month.get(..3) == Some(&lowercase)
        };
        let month = CALENDAR_WORDS.split(' ').take(12).find(is_short);
        Self::Word {
            lowercase: month.map_or(lowercase.clone(), str::to_owned),
            text,
        }
    }

    fn of(found: &Captures) -> Option<Self> {
        let group = |name| found.name(name).map(|group| group.as_str());
        if let Some(hour) = group("hour").or(group("whole_hour")) {
            let hour: u32 = hour.parse().ok()?;
            let hour = match group("half").or(group("whole_half")) {
                Some("a" | "A") => hour % 12,
                Some(_) => hour % 12 + 12,
                None => hour,
            };
            return Some(Self::Time(format!(
                "{hour}{}",
                group("rest").unwrap_or(":00")
            )));
        }
        let text = found.get(0)?.as_str();
        let sign = if group("sign").or(group("minus")).is_some() {
            "-"
        } else {
            ""
        };
        let float = |name| group(name).and_then(|digits| digits.parse::<f64>().ok());
        if let Some((dividend, divisor)) = float("dividend").zip(float("divisor")) {
            return Some(Self::number(
                format!(
                    "{sign}{}",
                    float("whole").unwrap_or(0.0) + dividend / divisor
                ),
                text,
            ));
        }
        if let Some(digits) = group("digits") {
            let value = format!("{sign}{}", decimal(digits));
            return Some(Self::number(value.clone(), &value));
        }
        Some(if group("word").is_some() {
            Self::word(text)
        } else {
            Self::Symbol(text.chars().next()?)
        })
    }

    /// Returns whether a full stop after this token belongs to it.
    fn is_abbreviation(&self) -> bool {
        let is_initial =
            matches!(self, Self::Word { text, .. } if text.len() == 1) && !self.is_lowercase_word();
        is_initial || self.is_any_of(ABBREVIATIONS)
    }
}

/// Returns the one spelling of a decimal number, with all its digits.
fn decimal(digits: &str) -> String {
    let separates_thousands = digits
        .split(',')
        .skip(1)
        .all(|group| group.split('.').next().is_some_and(|it| it.len() == 3));
    let digits = if separates_thousands {
        digits.replace(',', "")
    } else {
        digits.to_owned()
    };
    let (whole, fraction) = digits.split_once('.').unwrap_or((&digits, ""));
    // A version, a list or a number with a decimal comma stays as it is.
    if fraction.contains('.') || digits.contains(',') {
        return digits;
    }
    let whole = Some(whole.trim_start_matches('0'))
        .filter(|whole| !whole.is_empty())
        .unwrap_or("0");
    format!("{whole}.{}", fraction.trim_end_matches('0'))
        .trim_end_matches('.')
        .to_owned()
}

/// Returns the start and the end of a text, without markup.
pub(super) fn plain(text: &str) -> String {
    let text = if text.len() > 2 * EDGE_BYTES {
        let (start, _) = text.split_at(text.floor_char_boundary(EDGE_BYTES));
        let (_, end) = text.split_at(text.floor_char_boundary(text.len() - EDGE_BYTES));
        Cow::Owned(format!("{start}\n{end}"))
    } else {
        Cow::Borrowed(text)
    };
    let text = FRACTION.replace_all(&text, "$1/$2");
    let text = MARKUP.replace_all(&text, "$1$2");
    let text = DELIMITED
        .replace_all(&text, "$1$2$3")
        .replace(['−', '–'], "-");
    text.replace("\\times", "*")
        .replace("\\cdot", "*")
        .replace("\\div", "/")
}

/// Splits a [`plain`] text into its sentences, none of which is empty. A question keeps its
/// question mark.
pub(super) fn sentences(text: &str) -> Vec<Vec<Token>> {
    let mut sentences = Vec::new();
    let mut sentence: Vec<Token> = Vec::new();
    for token in TOKEN
        .captures_iter(text)
        .filter_map(|found| Token::of(&found))
    {
        match (&token, sentence.last_mut()) {
            (Token::Symbol('.'), Some(last)) if last.is_abbreviation() => sentence.push(token),
            (Token::Symbol('.' | '!' | '\n' | '。'), _) => {
                sentences.push(std::mem::take(&mut sentence))
            }
            (Token::Symbol('?' | '？'), _) => {
                sentence.push(Token::Symbol('?'));
                sentences.push(std::mem::take(&mut sentence));
            }
            _ => sentence.push(token),
        }
    }
    sentences.push(sentence);
    sentences.retain(|sentence| sentence.iter().any(|token| token.key().is_some()));
    sentences.into_iter().map(join_numbers).collect()
}

/// Joins a number with its scale, as in `1.5 million`, and gives numbers their units.
fn join_numbers(sentence: Vec<Token>) -> Vec<Token> {
    let is_alone = sentence.len() == 1;
    let mut joined: Vec<Token> = Vec::new();
    for mut token in sentence {
        if token.is_any_of("one") && (is_alone || joined.last() == Some(&Token::Symbol('-'))) {
            token = Token::number("1".to_owned(), "1");
        }
        let key = if token == Token::Symbol('%') {
            Some("percent")
        } else {
            token.key()
        };
        let exponent = SCALES
            .iter()
            .find(|(scale, _)| Some(*scale) == key)
            .map(|(_, exponent)| exponent);
        let named_unit = key.filter(|_| !token.is_number()).and_then(unit_named);
        // Elsewhere, this letter is too often no unit.
        let is_second = key == Some("s");
        match (joined.as_mut_slice(), &mut token) {
            ([.., Token::Number { value, text, .. }], _) if exponent.is_some() => {
                if let Some(Ok(scaled)) =
                    exponent.map(|exponent| format!("{value}e{exponent}").parse::<f64>())
                {
                    *value = scaled.to_string();
                    text.clone_from(value);
                    continue;
                }
            }
            (
                [.., Token::Number { unit, .. }]
                | [.., Token::Number { unit, .. }, Token::Symbol('°')],
                _,
            ) if named_unit.is_some() => {
                *unit = named_unit;
            }
            ([.., Token::Number { unit, .. }, degrees], _)
                if named_unit.is_some() && degrees.is_any_of("degree degrees") =>
            {
                *unit = named_unit;
            }
            (
                [.., Token::Number { per, .. }, _, divider]
                | [.., Token::Number { per, .. }, divider],
                _,
            ) if *divider == Token::Symbol('/') || divider.is_any_of("per") => {
                *per = named_unit.or(is_second.then_some("second"));
            }
            ([.., Token::Symbol('$')], Token::Number { unit, .. }) => *unit = Some("dollar"),
            ([.., Token::Symbol('€')], Token::Number { unit, .. }) => *unit = Some("euro"),
            _ => {}
        }
        joined.push(token);
    }
    joined
}

fn unit_named(word: &str) -> Option<&'static str> {
    let is_spelling = |spelling: &str| {
        spelling == word || (spelling.len() > 1 && word.strip_suffix('s') == Some(spelling))
    };
    UNITS
        .iter()
        .find(|spellings| spellings.split(' ').any(is_spelling))?
        .split(' ')
        .next()
}
