//! Extracts slashable offences (equivocations) from evidence files.

use mesh30k_consensus::finality::{Evidence, HaltReport};
use mesh30k_ledger::finality::Equivocation;

/// Maximum number of offences read from one file. Submit any further offences in a separate file.
const OFFENCES_MAX: usize = 256;

/// An error from reading offences from an evidence file.
#[derive(Debug, thiserror::Error)]
pub enum OffenceError {
    /// The file is not a pair of votes, a pair of headers or a halt report.
    #[error(
        "expected two votes or two headers (`first` and `second`), or the report of a halted node"
    )]
    Form(#[source] serde_json::Error),
    /// The file contains no slashable offence.
    #[error(
        "no slashable offence found: the ledger slashes only a validator that signed two votes for \
         the same height and round, or two headers for the same height and term"
    )]
    Nothing,
}

/// Parses the offences in a JSON file that holds two votes, two headers or a halt report
/// (`halted.json`).
///
/// Signatures are not checked here. The ledger checks them.
///
/// # Errors
/// Returns [`OffenceError`] if the file has the wrong format or contains no offence.
pub fn offences(json: &[u8]) -> Result<Vec<Equivocation>, OffenceError> {
    if let Ok(report) = serde_json::from_slice::<HaltReport>(json) {
        let mut offences: Vec<Equivocation> = Vec::new();
        for offence in report.evidence().iter().flat_map(Evidence::equivocations) {
            // Deduplicate: an offence is slashed only once, however much evidence there is.
            if offences.len() < OFFENCES_MAX
                && !offences
                    .iter()
                    .any(|known| known.place() == offence.place())
            {
                offences.push(offence);
            }
        }
        return if offences.is_empty() {
            Err(OffenceError::Nothing)
        } else {
            Ok(offences)
        };
    }

    Ok(vec![
        serde_json::from_slice(json).map_err(OffenceError::Form)?,
    ])
}

#[cfg(test)]
mod tests {
    use super::*;
    use mesh30k_consensus::finality::HaltCause;
    use mesh30k_ledger::finality::{Certificate, Header, Phase, SignedHeader, SignedVote, Vote};
    use mesh30k_ledger::keys::SecretKey;
    use mesh30k_ledger::signing::ChainContext;
    use mesh30k_ledger::types::{ChainId, Epoch, Hash, Height, NodeId, Round, TimeMs};

    fn context() -> ChainContext {
        ChainContext {
            chain: ChainId::new("mesh30k-test").unwrap(),
            genesis: Hash::of(b"genesis"),
        }
    }

    fn vote(validator: u8, round: u32, block: &[u8]) -> SignedVote {
        let vote = Vote {
            phase: Phase::First,
            context: context(),
            epoch: Epoch(0),
            round: Round(round),
            height: Height(7),
            block: Hash::of(block),
            parent: Hash::of(b"parent"),
            commitment: Hash::of(b"commitment"),
            lock: None,
            validator: NodeId(u64::from(validator)),
        };
        vote.sign(&SecretKey::from_seed([validator; 32]))
    }

    fn certificate(validators: &[u8], round: u32, block: &[u8]) -> Certificate {
        Certificate::assemble(
            &validators
                .iter()
                .map(|one| vote(*one, round, block))
                .collect::<Vec<_>>(),
        )
        .unwrap()
    }

    fn header(parent: &[u8]) -> SignedHeader {
        let header = Header {
            chain: context().chain,
            epoch: Epoch(0),
            round: Round(0),
            height: Height(7),
            parent: Hash::of(parent),
            tx_root: Hash::ZERO,
            parent_state_root: Hash::ZERO,
            next_validators_hash: Hash::ZERO,
            time: TimeMs(9),
            term: 3,
            proposer: NodeId(2),
            reset: None,
        };
        let message = header.signing_hash(&context());
        SignedHeader {
            header,
            signature: SecretKey::from_seed([2; 32]).sign(message.as_bytes()),
        }
    }

    fn report(evidence: &[Evidence]) -> Vec<u8> {
        let report = HaltReport {
            cause: HaltCause::ConflictingFinals,
            sentence: "it halted".to_owned(),
            genesis: context().genesis,
            final_height: Height(6),
            final_block: Hash::of(b"parent"),
            height: Height(7),
            halted_at: TimeMs(9),
            reporter: Some(NodeId(1)),
            culprits: Vec::new(),
            evidence_hex: evidence
                .iter()
                .map(|one| hex::encode(one.encode()))
                .collect(),
        };
        serde_json::to_vec(&report).unwrap()
    }

    #[test]
    fn vote_and_header_pairs_round_trip() {
        let votes = Equivocation::Votes {
            first: vote(2, 0, b"one"),
            second: vote(2, 0, b"other"),
        };
        let headers = Equivocation::Headers {
            first: header(b"one"),
            second: header(b"other"),
        };
        for proof in [votes, headers] {
            let json = serde_json::to_value(proof).unwrap();
            assert_eq!(
                json.as_object().unwrap().keys().collect::<Vec<_>>(),
                ["first", "second"]
            );
            assert_eq!(
                offences(&serde_json::to_vec(&json).unwrap()).unwrap(),
                [proof]
            );
        }
        let evidence = [votes, headers, votes, headers].map(Evidence::from);
        assert_eq!(
            offences(&report(&evidence)).unwrap(),
            [votes, headers],
            "each once"
        );
    }

    /// A certificate contains the signatures of the individual votes, so the votes can be
    /// reconstructed from it.
    #[test]
    fn conflicting_certificates_prove_equivocation() {
        let first = certificate(&[1, 2, 3], 0, b"one");
        let second = certificate(&[2, 3, 4], 0, b"other");
        let found = offences(&report(&[Evidence::ConflictingFinals {
            first: first.clone(),
            second,
        }]))
        .unwrap();
        let votes = |one| Equivocation::Votes {
            first: vote(one, 0, b"one"),
            second: vote(one, 0, b"other"),
        };
        let expected = [2, 3].map(votes);
        assert_eq!(found, expected);
        for proof in &found {
            let key = SecretKey::from_seed([u8::try_from(proof.place().validator.0).unwrap(); 32])
                .public();
            assert!(proof.is_signed_by(&key, &context()));
        }
        let later = certificate(&[2, 3, 4], 1, b"other");
        let other_round = report(&[Evidence::ConflictingFinals {
            first,
            second: later,
        }]);
        assert!(
            matches!(offences(&other_round), Err(OffenceError::Nothing)),
            "a later round may differ"
        );
    }

    #[test]
    fn rejects_files_without_offence() {
        for bad in [
            b"".as_slice(),
            b"[]",
            b"{}",
            b"not json",
            br#"{"first":{},"second":{}}"#,
        ] {
            assert!(
                matches!(offences(bad), Err(OffenceError::Form(_))),
                "{bad:?}"
            );
        }
        let divided = report(&[Evidence::NoQuorum {
            votes: vec![vote(1, 0, b"one"), vote(2, 0, b"other")],
        }]);
        assert!(matches!(offences(&divided), Err(OffenceError::Nothing)));
    }
}
