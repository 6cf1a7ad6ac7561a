//! The operations and outcomes of layout 1a, as blocks and exports store them.

use std::io::{self, Read};

use borsh::BorshDeserialize;
use mesh30k_ledger::features::escrow::{Attestation, EnergyMethod};
use mesh30k_ledger::operation::{self as today, Effect, Operation};
use mesh30k_ledger::rejection::Rejection;
use mesh30k_ledger::types::{AccountId, AgentId, EscrowId, Hash, NodeId, Purpose, TimeMs, Uftns};
use serde::Deserialize;
use serde_json::Value;

use crate::data_format::format_1a::receipt::OldReceipt;

/// Defines an enum of layout 1a. The `kept` variants hold today's type, and have only another tag.
macro_rules! renumbered {
    ($old:ident => $new:ident {
        kept: $($kept:ident = $kept_tag:literal),+;
        changed: $($changed:ident($type:ty) = $changed_tag:literal),+;
    }) => {
        #[derive(Clone, BorshDeserialize, Deserialize)]
        #[borsh(use_discriminant = true)]
        #[serde(rename_all = "snake_case")]
        #[repr(u8)]
        #[allow(dead_code, reason = "the content of some removed variants is only skipped")]
        pub(super) enum $old {
            $($kept(today::$kept) = $kept_tag,)+
            $($changed($type) = $changed_tag,)+
        }

        impl $old {
            /// Returns today's variant, if this is a kept one.
            pub(super) fn kept(self) -> Option<$new> {
                match self {
                    $(Self::$kept(value) => Some($new::$kept(value)),)+
                    $(Self::$changed(_))|+ => None,
                }
            }
        }
    };
}

renumbered! { OldOperation => Operation {
    kept:
        Transfer = 0, BatchTransfer = 1, ClaimFaucet = 4, EscrowOpen = 5, EscrowCancel = 7,
        Publish = 9, Unlist = 10, Buy = 11, Rate = 12, EndorseAward = 13, CancelAward = 14,
        ReportIntensity = 15, TransferCredits = 16, RetireCredits = 17, SignalEmergency = 18,
        Declare = 19, Attest = 20, RotateKey = 21, RegisterHost = 22, ChangeAddresses = 23,
        AttestSector = 24, SignalVersion = 25, Bond = 26, Unbond = 27, ProveEquivocation = 28,
        Freeze = 29, Thaw = 30, Propose = 31, Vote = 32, WithdrawProposal = 33,
        DelegateVotes = 34, AttachFinding = 35, CancelProposal = 36, EnactProposal = 37,
        ReportCanary = 38, CreateInvitation = 39, RevokeInvitation = 40, AdmitMember = 41,
        RemoveMember = 42, SeatValidators = 43, Volunteer = 45, ReportLostSector = 46,
        UpdateAgents = 47, SignalReady = 49, GiveUpSeat = 50;
    changed:
        Schedule(Schedule) = 2,
        Unschedule(Unschedule) = 3,
        EscrowRelease(OldRelease) = 6,
        ProveFalseReceipt(OldProof) = 8,
        RecordFreeWork(OldFreeWork) = 44,
        RevealKeys(RevealKeys) = 48;
} }

renumbered! { OldEffect => Effect {
    kept:
        Transferred = 0, FaucetClaimed = 3, EscrowOpened = 4, PartReleased = 5,
        EscrowCancelled = 6, Published = 7, Unlisted = 8, Bought = 9, Rated = 10,
        AwardEndorsed = 11, AwardCanceled = 12, IntensityReported = 13, CreditsTransferred = 14,
        CreditsRetired = 15, EmergencySignalled = 16, Declared = 17, Attested = 18,
        AccountKeysRotated = 19, HostKeyRotated = 20, AgentKeyRotated = 21,
        ValidatorKeyRotated = 22, HostRegistered = 23, AddressesChanged = 24, SectorAttested = 25,
        VersionSignalled = 26, Bonded = 27, UnbondingBegan = 28, Slashed = 29, Frozen = 30,
        Thawed = 31, Proposed = 32, Voted = 33, ProposalWithdrawn = 34, VotesDelegated = 35,
        FindingAttached = 36, GuardianSignalled = 37, CanaryReported = 38, InvitationCreated = 39,
        InvitationRevoked = 40, MemberAdmitted = 41, MemberRemoved = 42, ValidatorsSeated = 43,
        FreeWorkRecorded = 44, Volunteered = 45, LostSectorReported = 46, AgentsUpdated = 47,
        ReadinessSignalled = 49, SeatGivenUp = 50;
    changed:
        Scheduled(Scheduled) = 1,
        Unscheduled(Unscheduled) = 2,
        KeysRevealed(KeysRevealed) = 48;
} }

#[derive(Clone, BorshDeserialize, Deserialize)]
pub(super) struct Schedule {
    pub(super) to: AccountId,
    amount: Uftns,
    times: u32,
    first_at: TimeMs,
    every_ms: u64,
    pub(super) memo: String,
}

#[derive(Clone, BorshDeserialize, Deserialize)]
pub(super) struct Unschedule {
    #[serde(skip)]
    _schedule: Hash,
}

#[derive(Clone, BorshDeserialize, Deserialize)]
pub(super) struct RevealKeys {
    #[serde(skip)]
    _keys: Vec<(Hash, Hash)>,
}

#[derive(Clone, BorshDeserialize, Deserialize)]
pub(super) struct OldRelease {
    escrow: EscrowId,
    receipt: OldReceipt,
    deficit_ug: u64,
    extra_ug: u64,
}

#[derive(Clone, BorshDeserialize, Deserialize)]
pub(super) struct OldProof {
    receipt: OldReceipt,
    attestations: Vec<Attestation>,
}

#[derive(Clone, BorshDeserialize, Deserialize)]
pub(super) struct OldFreeWork {
    batch: u64,
    host: NodeId,
    agent: AgentId,
    purpose: Purpose,
    method: EnergyMethod,
    parts: u64,
    fuel: u64,
    tokens: u64,
    cpu_us: u64,
    wall_us: u64,
    energy_mj: u64,
    intensity_mg_per_kwh: Option<u64>,
    extra_ug: u64,
    submitter: Option<NodeId>,
}

#[derive(Clone, BorshDeserialize, Deserialize)]
pub(super) struct Scheduled {
    pub(super) schedule: Hash,
    pub(super) locked: Uftns,
}

#[derive(Clone, BorshDeserialize, Deserialize)]
pub(super) struct Unscheduled {
    pub(super) schedule: Hash,
    pub(super) returned: Uftns,
}

#[derive(Clone, BorshDeserialize, Deserialize)]
pub(super) struct KeysRevealed {
    pub(super) count: u64,
}

#[derive(Clone, BorshDeserialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum OldOutcome {
    Executed { fee: Uftns, effect: OldEffect },
    Rejected { fee: Uftns, rejection: OldRejection },
}

#[derive(Clone, Deserialize)]
#[serde(from = "Value")]
pub(super) enum OldRejection {
    Kept(Rejection),
    /// A rejection that concerned a schedule or a locked payment.
    Removed {
        code: String,
    },
}

impl OldOperation {
    /// Returns today's operation, or the name of one that no longer exists.
    pub(super) fn convert(self) -> Result<Operation, &'static str> {
        match self {
            Self::Schedule(_) => Err("schedule"),
            Self::Unschedule(_) => Err("unschedule"),
            Self::EscrowRelease(release) => Ok(Operation::EscrowRelease(today::EscrowRelease {
                escrow: release.escrow,
                receipt: release.receipt.convert(),
                deficit_ug: release.deficit_ug,
                extra_ug: release.extra_ug,
            })),
            Self::ProveFalseReceipt(proof) => {
                Ok(Operation::ProveFalseReceipt(today::ProveFalseReceipt {
                    receipt: Box::new(proof.receipt.convert()),
                    attestations: proof.attestations,
                }))
            }
            Self::RecordFreeWork(work) => Ok(Operation::RecordFreeWork(work.convert())),
            other => other.kept().ok_or("reveal keys"),
        }
    }
}

impl OldFreeWork {
    const fn convert(self) -> today::RecordFreeWork {
        today::RecordFreeWork {
            batch: self.batch,
            host: self.host,
            agent: self.agent,
            purpose: self.purpose,
            method: self.method,
            parts: self.parts,
            fuel: self.fuel,
            tokens: self.tokens,
            cpu_us: self.cpu_us,
            wall_us: self.wall_us,
            energy_mj: self.energy_mj,
            intensity_mg_per_kwh: self.intensity_mg_per_kwh,
            model: None,
            extra_ug: self.extra_ug,
            submitter: self.submitter,
        }
    }
}

/// The removed rejections: the start of the encoding, the number of further bytes, and the code.
const REMOVED_REJECTIONS: [(&[u8], usize, &str); 5] = [
    (&[58, 13], 32, "unknown"),
    (&[58, 40], 32, "unknown"),
    (&[59, 5], 20, "not_owner"),
    (&[61, 50], 0, "already_done"),
    (&[104], 0, "treasury_stream"),
];

impl BorshDeserialize for OldRejection {
    fn deserialize_reader<R: Read>(reader: &mut R) -> io::Result<Self> {
        // Read only as many bytes as it takes to rule out the removed rejections.
        let mut start = Vec::new();
        while let Some((removed, further_bytes, code)) = REMOVED_REJECTIONS
            .into_iter()
            .find(|(removed, ..)| removed.starts_with(&start))
        {
            if removed == start {
                reader.read_exact(&mut vec![0; further_bytes])?;
                return Ok(Self::Removed {
                    code: code.to_owned(),
                });
            }
            start.push(u8::deserialize_reader(reader)?);
        }
        Rejection::deserialize_reader(&mut start.chain(reader)).map(Self::Kept)
    }
}

impl From<Value> for OldRejection {
    fn from(json: Value) -> Self {
        if let Ok(rejection) = serde_json::from_value(json.clone()) {
            return Self::Kept(rejection);
        }
        // The code is the whole value, or the only key of an object.
        let key = json.as_object().and_then(|fields| fields.keys().next());
        let code = key.map(String::as_str).or(json.as_str());
        Self::Removed {
            code: code.unwrap_or_default().to_owned(),
        }
    }
}
