//! The agreement messages of a simulated validator, mirroring the node's event loop.

use mesh30k_chain_core::AgreementMessage;
use mesh30k_ledger::types::{BlockId, Height, NodeId};

use super::process::Process;

impl Process {
    /// Advances the agreement and sends its messages. Returns `false` on a storage failure.
    pub fn agree(&self) -> bool {
        let Ok(messages) = self.shared.agree() else {
            return false;
        };
        for message in messages {
            match message {
                AgreementMessage::Stance(stance) => self.to_others(move |peer, from| {
                    peer.shared.core().on_stance(from, (*stance).clone());
                    peer.shared.wake();
                }),
                AgreementMessage::Fetch {
                    from,
                    height,
                    block,
                } => self.ask_for_candidate(from, height, block),
            }
        }
        true
    }

    fn ask_for_candidate(&self, from: NodeId, height: Height, id: BlockId) {
        let common = self.common.clone();
        let me = self.me;
        self.common.net.send(me.0, from.0, move || {
            let Some(peer) = common.process(from) else {
                return;
            };
            let unfinal = peer.shared.core().unfinal_block(id);
            let stored = || {
                peer.store
                    .block(height)
                    .ok()
                    .flatten()
                    .map(|stored| stored.block)
            };
            let Some(block) = unfinal.or_else(stored) else {
                return;
            };
            let receiver = common.clone();
            common.net.send(from.0, me.0, move || {
                if let Some(asker) = receiver.process(me) {
                    asker.shared.on_candidate(block.clone());
                }
            });
        });
    }
}
