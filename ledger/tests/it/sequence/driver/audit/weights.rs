//! Auditor model of operation weights.

use mesh30k_ledger::codec::encode;
use mesh30k_ledger::operation::Operation;

/// Returns the weight of storing this many bytes.
const fn stored(bytes: usize) -> i128 {
    bytes.div_ceil(32) as i128
}

/// Returns the documented weight of an operation, excluding the base weight of 10 per transaction.
pub(super) fn weight(op: &Operation) -> i128 {
    match op {
        Operation::Transfer(_) | Operation::Freeze(_) | Operation::Thaw(_) => 5,
        Operation::BatchTransfer(batch) => 3 * batch.transfers.len() as i128,
        Operation::EscrowOpen(op) => {
            10 + op
                .mandate
                .as_ref()
                .map_or(0, |mandate| 10 * mandate.signatures.len() as i128)
        }
        Operation::EscrowCancel(_) => 10,
        Operation::ProveFalseReceipt(op) => 100 + 10 * op.attestations.len() as i128,
        Operation::EscrowRelease(_) => 30,
        Operation::RegisterHost(batch) => 30 + 15 * batch.agents.len() as i128,
        Operation::UpdateAgents(batch) => 10 + 3 * batch.agents.len() as i128,
        Operation::Propose(op) => 50 + stored(encode(op).len()),
        Operation::Vote(op) => 5 + stored(op.reason.len()),
        Operation::AttachFinding(op) => 10 + stored(op.text.len()),
        Operation::DelegateVotes(op) => op.topic.map_or(50, |_| 10),
        Operation::WithdrawProposal(_)
        | Operation::CancelProposal(_)
        | Operation::EnactProposal(_) => 20,
        Operation::ReportCanary(_) | Operation::Volunteer(_) | Operation::SetProfile(_) => 10,
        Operation::ReportLostSector(_) => 30,
        Operation::RevokeInvitation(_)
        | Operation::ClaimFaucet(_)
        | Operation::RecordFreeWork(_) => 10,
        Operation::CreateInvitation(_) | Operation::SeatValidators(_) => 20,
        Operation::SignalReady(_) | Operation::GiveUpSeat(_) => 20,
        Operation::AdmitMember(_) => 100,
        Operation::RemoveMember(_) => 150,
        Operation::ProveEquivocation(_) => 100,
        Operation::Publish(op) => 50 + (op.terms.title.len() + op.terms.about.len()) as i128 / 16,
        Operation::Buy(_) => 60,
        Operation::RotateKey(_) | Operation::EndorseAward(_) => 20,
        Operation::AttestSector(anchor) => 20 + 3 * anchor.away.len() as i128,
        Operation::Unlist(_) | Operation::Rate(_) => 10,
        Operation::CancelAward(_)
        | Operation::Declare(_)
        | Operation::Attest(_)
        | Operation::Unbond(_) => 10,
        Operation::ChangeAddresses(_) | Operation::SignalVersion(_) => 10,
        Operation::SignalEmergency(_) | Operation::ReportIntensity(_) => 10,
        Operation::Bond(_) | Operation::TransferCredits(_) | Operation::RetireCredits(_) => 5,
    }
}
