//! BIP-39 recovery phrases. This module performs no I/O.
//!
//! A phrase encodes the 32 secret bytes of one key as 24 English words, so every key has one. It is
//! not the seed of an HD wallet: no key is derived from it, and it has no BIP-39 passphrase.
//!
//! Errors give the position of a word and never the word, because stderr often goes to a log.

use std::fmt;

use bip39::{Language, Mnemonic};
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::types::AccountId;
use zeroize::Zeroizing;

use super::store::Unlocked;

/// Number of words that encode 32 bytes and their checksum.
const WORDS: usize = 24;
/// Number of letters that identify a word of the list. Metal backups store only these.
const PREFIX_LETTERS: usize = 4;
/// Capacity for the text of a phrase. The text never grows, so no copy of it is left in memory.
const TEXT_BYTES: usize = 512;
const ADDRESS_PREFIX: &str = "ftns1";

/// Why a text is not a recovery phrase. Positions count from 1.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum PhraseError {
    #[error(
        "word {position} of the recovery phrase is not in the English BIP-39 word list; check its \
         spelling, and remove any other text"
    )]
    UnknownWord { position: usize },
    #[error("a recovery phrase has {WORDS} words, but this one has {found}")]
    WordCount { found: usize },
    #[error(
        "the recovery phrase has an invalid checksum: a word is wrong, or the words are in the \
         wrong order"
    )]
    Checksum,
    #[error("the account address beside the recovery phrase is invalid; check its spelling")]
    Account,
}

/// A secret key in the form that people write down. It is zeroised on drop.
pub struct RecoveryPhrase {
    mnemonic: Mnemonic,
    account: Option<AccountId>,
}

/// A word as it was written, with the number before it.
struct Word<'a> {
    number: Option<usize>,
    text: &'a str,
}

impl RecoveryPhrase {
    /// Maximum size of a text that contains a phrase.
    pub const BYTES_MAX: u64 = 4 << 10;

    /// Returns the phrase of a key.
    ///
    /// # Errors
    /// Never fails in practice, because BIP-39 encodes any 32 bytes.
    pub fn of(key: &Unlocked) -> Result<Self, PhraseError> {
        let derived = KeyPolicy::single(SecretKey::from_seed(*key.seed()).public()).account();
        Ok(Self {
            mnemonic: Mnemonic::from_entropy(key.seed()).map_err(|_| PhraseError::Checksum)?,
            account: Some(key.account()).filter(|account| *account != derived),
        })
    }

    /// Parses a phrase. Case, punctuation and line breaks do not count, and a word may be cut to
    /// its first four letters. Numbered words may be in any order, as when they are in columns.
    ///
    /// # Errors
    /// Returns the first fault that it finds.
    pub fn parse(text: &str) -> Result<Self, PhraseError> {
        let text = Zeroizing::new(text.to_ascii_lowercase());
        let words = words_of(&text);

        let mut sentence = Zeroizing::new(String::with_capacity(TEXT_BYTES));
        for (position, word) in (1..).zip(&words) {
            let listed = look_up(word.text).ok_or(PhraseError::UnknownWord { position })?;
            if position <= WORDS {
                sentence.push_str(listed);
                sentence.push(' ');
            }
        }
        if words.len() != WORDS {
            return Err(PhraseError::WordCount { found: words.len() });
        }

        let mnemonic = Mnemonic::parse_in_normalized(Language::English, &sentence)
            .map_err(|_| PhraseError::Checksum)?;
        let account = tokens(&text)
            .find(|token| token.starts_with(ADDRESS_PREFIX))
            .map(str::parse::<AccountId>)
            .transpose()
            .map_err(|_| PhraseError::Account)?;
        Ok(Self { mnemonic, account })
    }

    /// Returns whether `text` has as many words as a phrase, so that a prompt can stop reading.
    pub fn is_complete(text: &str) -> bool {
        words_of(&Zeroizing::new(text.to_ascii_lowercase())).len() >= WORDS
    }

    /// Returns the secret key's bytes.
    pub fn seed(&self) -> Zeroizing<[u8; 32]> {
        let entropy = Zeroizing::new(self.mnemonic.to_entropy_array().0);
        let mut seed = Zeroizing::new([0_u8; 32]);
        seed.copy_from_slice(&entropy[..32]);
        seed
    }

    /// Returns the account of a rotated key. That of any other key follows from the words.
    pub const fn account(&self) -> Option<AccountId> {
        self.account
    }

    /// Returns one numbered word on each line, below the address of [`Self::account`].
    pub fn to_text(&self) -> Zeroizing<String> {
        let mut text = Zeroizing::new(String::with_capacity(TEXT_BYTES));
        if let Some(account) = self.account {
            text.push_str(&account.to_string());
            text.push('\n');
        }
        for (number, word) in (1..=WORDS).zip(self.mnemonic.words()) {
            let label = format!("{number:>2}. ");
            text.push_str(&label);
            text.push_str(word);
            text.push('\n');
        }
        text
    }
}

impl fmt::Debug for RecoveryPhrase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RecoveryPhrase(..)")
    }
}

fn tokens(text: &str) -> impl Iterator<Item = &str> {
    text.split(|letter: char| !letter.is_alphanumeric())
        .filter(|token| !token.is_empty())
}

/// Returns the words of a lower-case text. They are sorted by number if each has its own.
fn words_of(text: &str) -> Vec<Word<'_>> {
    let mut words = Vec::new();
    let mut number = None;
    for token in tokens(text).filter(|token| !token.starts_with(ADDRESS_PREFIX)) {
        let letters = token.trim_start_matches(|letter: char| letter.is_ascii_digit());
        let digits = token.strip_suffix(letters).unwrap_or_default();
        number = digits.parse::<usize>().ok().or(number);
        if !letters.is_empty() {
            words.push(Word {
                number: number.take(),
                text: letters,
            });
        }
    }

    let is_used = |number: usize| words.iter().any(|word| word.number == Some(number));
    if (1..=words.len()).all(is_used) {
        words.sort_by_key(|word| word.number);
    }
    words
}

fn look_up(word: &str) -> Option<&'static str> {
    let mut list = Language::English.word_list().iter().copied();
    if word.len() == PREFIX_LETTERS {
        list.find(|listed| listed.starts_with(word))
    } else {
        list.find(|listed| *listed == word)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The phrase of 32 bytes of 0x7f, from the test vectors that BIP-39 cites.
    const LEGAL: &str = "legal winner thank year wave sausage worth useful legal winner thank year \
        wave sausage worth useful legal winner thank year wave sausage worth title";

    fn seed_of(text: &str) -> Result<[u8; 32], PhraseError> {
        RecoveryPhrase::parse(text).map(|phrase| *phrase.seed())
    }

    #[test]
    fn published_vectors_hold_in_both_directions() {
        let zeros = "abandon ".repeat(23) + "art";
        let ones = "zoo ".repeat(23) + "vote";
        for (byte, words) in [(0_u8, zeros.as_str()), (0x7f, LEGAL), (0xff, ones.as_str())] {
            assert_eq!(seed_of(words), Ok([byte; 32]));

            let phrase = RecoveryPhrase {
                mnemonic: Mnemonic::from_entropy(&[byte; 32]).unwrap(),
                account: None,
            };
            let text = phrase.to_text();
            let written: Vec<&str> = text.split_whitespace().skip(1).step_by(2).collect();
            assert_eq!(written.join(" "), words);
        }
    }

    #[test]
    fn phrase_is_read_as_people_save_it() {
        let words: Vec<&str> = LEGAL.split(' ').collect();
        let columns: Vec<String> = (0..12)
            .map(|row| {
                format!(
                    "{}) {}\t{}.{}",
                    row + 1,
                    words[row],
                    row + 13,
                    words[row + 12]
                )
            })
            .collect();
        let prefixes: Vec<&str> = words.iter().map(|word| &word[..4]).collect();
        for text in [
            LEGAL.to_uppercase(),
            words.join(",\r\n\r\n"),
            words.join("\u{a0}"),
            columns.join("\n"),
            prefixes.join(" "),
        ] {
            assert!(RecoveryPhrase::is_complete(&text), "{text}");
            assert_eq!(seed_of(&text), Ok([0x7f; 32]), "{text}");
        }
        assert!(!RecoveryPhrase::is_complete(&columns[..11].join("\n")));
    }

    #[test]
    fn every_word_of_the_list_is_found_as_itself() {
        for word in Language::English.word_list() {
            assert_eq!(look_up(word), Some(*word));
        }
    }

    #[test]
    fn faults_are_named() {
        for (text, error) in [
            (
                LEGAL.replace("sausage", "sossage"),
                PhraseError::UnknownWord { position: 6 },
            ),
            (
                "abandon ".repeat(11) + "about",
                PhraseError::WordCount { found: 12 },
            ),
            (format!("{LEGAL} zoo"), PhraseError::WordCount { found: 25 }),
            (String::new(), PhraseError::WordCount { found: 0 }),
            ("abandon ".repeat(24), PhraseError::Checksum),
            (format!("ftns1qqq {LEGAL}"), PhraseError::Account),
        ] {
            assert_eq!(seed_of(&text), Err(error), "{text}");
        }
    }
}
