//! Block selection for a chain restart.
//!
//! The base is the final block from which the chain continues. Blocks above the base must be
//! retained if they may be final. This module finds those blocks. It also finds the blocks that a
//! lagging node needs to reach the base.

use std::collections::BTreeMap;

use mesh30k_ledger::block::Block;
use mesh30k_ledger::finality::{Certificate, SignedVote};
use mesh30k_ledger::types::{BlockId, Hash, Height};

use super::statement::SignedStatement;

/// Returns the blocks to retain above `base`, each with its votes from the statements. If a block
/// lacks a quorum of votes, the operators' signatures on the restart command make it final instead.
///
/// With at least `voters - quorum + 1` statements, the result includes every block that was ever
/// certified. By quorum intersection, at least one signer of each certificate has made a statement.
/// Every statement counts, not only the one with the longest Raft log, because a Byzantine leader
/// can commit different blocks on different followers.
///
/// If the votes prove that a block cannot have been certified, that block and all later ones are
/// dropped.
///
/// # Errors
/// Returns the height at which either of two results may have been certified.
pub(super) fn kept(
    statements: &[SignedStatement],
    base: &Certificate,
    voters: usize,
    quorum: usize,
) -> Result<Vec<(Block, Certificate)>, Height> {
    let mut kept = Vec::new();
    let mut height = base.height.next();
    let mut parent = base.block;
    loop {
        let mut votes: BTreeMap<(Hash, Hash), Vec<SignedVote>> = BTreeMap::new();
        let cast = votes_at(statements, height);
        for vote in cast.iter().filter(|vote| vote.vote.parent == parent) {
            votes
                .entry((vote.vote.block, vote.vote.commitment))
                .or_default()
                .push(*vote);
        }

        // A result may have been certified if the validators that did not vote against it could
        // form a quorum.
        let mut possible = votes.into_iter().filter(|(_, supporting)| {
            voters.saturating_sub(cast.len() - supporting.len()) >= quorum
        });
        let Some(((id, _), supporting)) = possible.next() else {
            return Ok(kept);
        };
        let block = find_block(statements, height, id).ok_or(height)?;
        if possible.next().is_some() {
            return Err(height);
        }

        kept.push((
            block.clone(),
            Certificate::assemble(&supporting).map_err(|_| height)?,
        ));
        height = height.next();
        parent = id;
    }
}

fn find_block(statements: &[SignedStatement], height: Height, id: BlockId) -> Option<&Block> {
    let mut blocks = statements
        .iter()
        .flat_map(|one| &one.statement.tail)
        .map(|tail| &tail.block);
    blocks.find(|block| block.header.height == height && block.id() == id)
}

/// Returns the blocks between a node's last final block and the base, taken from the statements.
/// Returns `None` if one of these blocks is missing from all statements.
///
/// A halted node no longer accepts certificates, so it may never have learnt that these blocks are
/// final. The blocks appear in the statements of other lagging validators. The base certificate
/// proves that all of them are final, because they are ancestors of the base. Each block below the
/// base is returned with the votes for its most common result.
pub(super) fn lacking(
    statements: &[SignedStatement],
    tip: (Height, Hash),
    base: &Certificate,
) -> Option<Vec<(Block, Certificate)>> {
    let mut blocks = Vec::new();
    let mut wanted = base.block;
    for height in (tip.0.next().0..=base.height.0).rev().map(Height) {
        let block = find_block(statements, height, wanted)?;
        let certificate = if height == base.height {
            base.clone()
        } else {
            most_voted_result(statements, height, wanted)?
        };
        wanted = block.header.parent;
        blocks.push((block.clone(), certificate));
    }
    blocks.reverse();
    (wanted == tip.1).then_some(blocks)
}

fn most_voted_result(
    statements: &[SignedStatement],
    height: Height,
    block: BlockId,
) -> Option<Certificate> {
    let mut votes: BTreeMap<Hash, Vec<SignedVote>> = BTreeMap::new();
    for vote in votes_at(statements, height)
        .into_iter()
        .filter(|vote| vote.vote.block == block)
    {
        votes.entry(vote.vote.commitment).or_default().push(vote);
    }
    Certificate::assemble(&votes.into_values().max_by_key(Vec::len)?).ok()
}

/// Returns all votes for `height` that the statements contain.
fn votes_at(statements: &[SignedStatement], height: Height) -> Vec<SignedVote> {
    let tails = statements.iter().flat_map(|one| &one.statement.tail);
    tails
        .map(|tail| tail.vote)
        .filter(|vote| vote.vote.height == height)
        .collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use mesh30k_ledger::finality::{Header, Phase, Vote};
    use mesh30k_ledger::keys::{SecretKey, Signature};
    use mesh30k_ledger::signing::ChainContext;
    use mesh30k_ledger::types::{ChainId, Epoch, NodeId, Round, TimeMs};
    use proptest::prelude::*;

    use super::super::statement::{Statement, TailBlock};
    use super::*;

    const BASE: Height = Height(9);

    fn context() -> ChainContext {
        ChainContext {
            chain: ChainId::new("tail").unwrap(),
            genesis: Hash::of(b"genesis"),
        }
    }

    fn block(height: u64) -> Block {
        block_on(
            height,
            if height > BASE.0 {
                block(height - 1).id()
            } else {
                Hash::ZERO
            },
        )
    }

    fn block_on(height: u64, parent: Hash) -> Block {
        let context = context();
        let header = Header {
            chain: context.chain,
            epoch: Epoch(0),
            round: Round(0),
            height: Height(height),
            parent,
            tx_root: Hash::ZERO,
            parent_state_root: Hash::ZERO,
            next_validators_hash: Hash::ZERO,
            time: TimeMs(height),
            term: 1,
            proposer: NodeId(1),
            reset: None,
        };
        Block::sign(header, Vec::new(), &context, &SecretKey::from_seed([1; 32]))
    }

    /// Returns a node's vote for one result of a block. The signature is a dummy, because this
    /// module does not verify it.
    fn vote(node: u64, block: &Block, result: u8) -> SignedVote {
        let Header {
            epoch,
            round,
            height,
            parent,
            ..
        } = block.header;
        let vote = Vote {
            phase: Phase::First,
            context: context(),
            epoch,
            round,
            height,
            block: block.id(),
            parent,
            commitment: Hash::of(&[result]),
            lock: None,
            validator: NodeId(node),
        };
        SignedVote {
            vote,
            signature: Signature([0; 64]),
        }
    }

    fn certificate() -> Certificate {
        Certificate::assemble(&[vote(1, &block(BASE.0), 0)]).unwrap()
    }

    /// Returns a statement by `node`. Its log has one block above the base per entry of `results`.
    fn says(node: u64, results: &[u8]) -> SignedStatement {
        let tail = (BASE.0 + 1..).zip(results).map(|(height, result)| {
            let block = block(height);
            TailBlock {
                vote: vote(node, &block, *result),
                block,
            }
        });
        let statement = Statement {
            context: context(),
            node: NodeId(node),
            epoch: Epoch(0),
            round: Round(0),
            last_final: certificate(),
            tail: tail.collect(),
        };
        SignedStatement {
            statement,
            signature: Signature([0; 64]),
        }
    }

    fn kept_of(statements: &[SignedStatement], voters: usize) -> Result<Vec<(u64, Hash)>, Height> {
        let quorum = (voters * 2).div_ceil(3);
        let kept = kept(statements, &certificate(), voters, quorum)?;
        Ok(kept
            .into_iter()
            .map(|(block, own)| (block.header.height.0, own.commitment))
            .collect())
    }

    #[test]
    fn only_possibly_final_blocks_are_retained() {
        let a = Hash::of(&[0]);
        let height = BASE.0 + 1;
        assert_eq!(
            kept_of(&[says(1, &[0]), says(2, &[])], 4),
            Ok(vec![(height, a)]),
            "the lost two may have voted"
        );
        assert_eq!(
            kept_of(&[says(1, &[0, 0]), says(2, &[0])], 4),
            Ok(vec![(height, a), (height + 1, a)])
        );
        let divided = [
            says(1, &[0, 0]),
            says(2, &[0, 0]),
            says(3, &[1, 0]),
            says(4, &[1, 0]),
        ];
        assert_eq!(
            kept_of(&divided, 4),
            Ok(vec![]),
            "and nothing after it stays"
        );
        assert_eq!(
            kept_of(&[says(1, &[0]), says(2, &[1])], 4),
            Err(Height(height)),
            "either may be final"
        );
        assert_eq!(
            kept_of(&divided[..3], 4),
            Ok(vec![(height, a), (height + 1, a)])
        );
    }

    #[test]
    fn split_order_retains_block_that_may_be_certified() {
        let other = Block {
            header: Header {
                term: 2,
                ..block(BASE.0 + 1).header
            },
            ..block(BASE.0 + 1)
        };
        let child = block_on(BASE.0 + 2, other.id());
        let mut deceived = says(3, &[]);
        deceived.statement.tail = [other, child]
            .map(|block| TailBlock {
                vote: vote(3, &block, 1),
                block,
            })
            .into();
        for third in [deceived, says(3, &[])] {
            let statements = [says(1, &[0]), says(2, &[0]), third];
            assert_eq!(
                kept_of(&statements, 4),
                Ok(vec![(BASE.0 + 1, Hash::of(&[0]))])
            );
        }
    }

    #[test]
    fn missing_blocks_are_taken_from_statements() {
        let own = Hash::of(b"final here");
        let first = block_on(6, own);
        let second = block_on(7, block_on(6, own).id());
        let base = Certificate::assemble(&[1, 2, 3].map(|node| vote(node, &second, 0))).unwrap();
        // Node 1 knows that both blocks are final, node 2 only the first, and the others neither.
        // Node 4 got a wrong result.
        let tail = |node: u64, blocks: &[&Block], result: u8| {
            let mut one = says(node, &[]);
            let own = |block: &&Block| TailBlock {
                block: (*block).clone(),
                vote: vote(node, block, result),
            };
            one.statement.tail = blocks.iter().map(own).collect();
            one
        };
        let told = [
            tail(1, &[], 0),
            tail(2, &[&second], 0),
            tail(3, &[&first, &second], 0),
            tail(4, &[&first, &second], 1),
            tail(5, &[&first, &second], 0),
        ];
        let found = lacking(&told, (Height(5), own), &base).unwrap();
        let blocks: Vec<_> = found
            .iter()
            .map(|(block, certificate)| (block.clone(), certificate.commitment))
            .collect();
        assert_eq!(
            blocks,
            [(first.clone(), Hash::of(&[0])), (second, base.commitment)]
        );
        assert_eq!(found[1].1, base, "the last one has its certificate");
        assert!(
            lacking(&told, (Height(6), first.id()), &base)
                .unwrap()
                .len()
                == 1
        );
        assert_eq!(
            lacking(&told, (Height(5), Hash::of(b"another")), &base),
            None,
            "it would not follow"
        );
        assert_eq!(
            lacking(&told[..2], (Height(5), own), &base),
            None,
            "no peer has the first block"
        );
    }

    proptest! {
        /// Property: a certified block is always retained with its result. The only exception is an
        /// error caused by conflicting votes.
        #[test]
        fn certified_blocks_are_always_retained(
            votes in prop::collection::vec(prop::collection::vec(0_u8..3, 0..4), 3..10),
            order in prop::collection::vec(any::<u64>(), 10),
            more in 0_usize..10,
        ) {
            let voters = votes.len();
            let quorum = (voters * 2).div_ceil(3);
            let mut nodes: Vec<usize> = (0..voters).collect();
            nodes.sort_by_key(|node| order[*node]);
            let stated = (voters + 1 - quorum + more).min(voters);
            let statements: Vec<_> =
                nodes[..stated].iter().map(|node| says(*node as u64 + 1, &votes[*node])).collect();
            let outcome = kept_of(&statements, voters);
            for depth in 0..4 {
                let results: BTreeSet<u8> = votes.iter().filter_map(|own| own.get(depth).copied()).collect();
                let certified = results.into_iter().find(|result| {
                    votes.iter().filter(|own| own.get(depth) == Some(result)).count() >= quorum
                });
                // A block can be certified only if all blocks below it can.
                let Some(result) = certified else { break };
                let at = BASE.0 + 1 + depth as u64;
                match &outcome {
                    Ok(kept) => prop_assert_eq!(kept.get(depth), Some(&(at, Hash::of(&[result])))),
                    Err(height) => {
                        let known: BTreeSet<_> = votes_at(&statements, *height).iter().map(|one| one.vote.commitment).collect();
                        prop_assert!(known.len() > 1, "undecided at {}, where all agree", height);
                    }
                }
            }
        }
    }
}
