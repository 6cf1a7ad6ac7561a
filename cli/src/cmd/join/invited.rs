//! `mesh30k join TOKEN`: applies for membership of a private mesh.

use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail};
use mesh30k_api::diagnosis::{FindingKind as Kind, Severity};
use mesh30k_chain::recovery::member_recovery::{
    InvitedBranch, KnownMember, TokenTrust, record_invitation, record_token_trust,
};
use mesh30k_home::config::{BootstrapNode, NetworkDescription, NetworkFile};
use mesh30k_ledger::features::members::Application;
use mesh30k_ledger::genesis::Genesis;
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::types::TimeMs;
use mesh30k_membership::private::{Admission, Applicant, InvitationToken};
use mesh30k_membership::probe::place_of;
use mesh30k_node::NodeError;
use mesh30k_runtime::clock::wall_ms;

use super::launch::{Launch, Newcomer};
use super::scratch::ScratchDir;
use crate::cmd::node::timekeeping::dir_before_restart;
use crate::exit::{RefusedError, UsageError};
use crate::node_dir::NodeDir;
use crate::render::Output;

/// Pause between attempts while no member can admit this machine.
const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// Makes this machine a member of the token's mesh, unless it is one, and runs its node.
pub(super) fn join(mut launch: Launch<'_>, token: &str) -> Result<Output> {
    let token: InvitationToken = token
        .parse()
        .map_err(|error| UsageError(format!("{error}")))?;
    let chain = token.context.chain;

    if !token.is_temporary {
        launch.screen.text(&format!("Joining {chain}"));
        let folder = launch.choose_folder(chain, Some(token.secret_key().public()))?;
        crate::damage::repair(&folder)?;
        let network = apply(&launch, &folder, &token)?;
        return launch.run(folder, &network);
    }

    if launch.wants_background {
        bail!(UsageError(
            "a temporary member lasts only as long as this command; leave out --background".into()
        ));
    }
    launch.is_temporary = true;
    launch
        .screen
        .text(&format!("Joining {chain} as a temporary member"));

    let resumed = match dir_before_restart() {
        Some(dir) => ScratchDir::resume(&dir)?,
        None => None,
    };
    let scratch = match resumed {
        Some(scratch) => scratch,
        None => ScratchDir::create(&launch.node.dir.clone().unwrap_or_else(std::env::temp_dir))?,
    };

    let network = apply(&launch, &scratch.folder, &token)?;
    launch.run(scratch.folder.clone(), &network).map_err(|error| match error.downcast_ref() {
        Some(NodeError::Removed(_)) => anyhow!(RefusedError(format!(
            "this temporary member was removed from the mesh {chain}, by a command or because it \
             was unreachable; to join again, run the same command"
        ))),
        Some(NodeError::LostFork(_)) => {
            anyhow!("the mesh {chain} was recovered without this temporary member; to join again, \
                ask for a new token")
        }
        _ => error,
    })
}

/// Gets the node in `folder` admitted, unless it is a member. Returns a network file with the
/// token's addresses.
fn apply(launch: &Launch<'_>, folder: &NodeDir, token: &InvitationToken) -> Result<NetworkFile> {
    let saved_genesis = folder.genesis()?;
    if let Some(other) = saved_genesis
        .as_ref()
        .filter(|genesis| genesis.context() != token.context)
    {
        bail!(folder.other_network(other));
    }

    // Do not apply again after a restart in place. The other members may be restarting too, and the
    // application would wait for them until it times out.
    let is_restart = dir_before_restart().is_some_and(|dir| dir == folder.path());
    let genesis = match saved_genesis {
        Some(genesis) if is_restart || folder.holder().is_some() => genesis,
        saved_genesis => wait_for_admission(launch, folder, token, saved_genesis)?,
    };

    let members = BootstrapNode {
        name: "members".to_owned(),
        addresses: token.addresses().collect(),
    };
    let mut description = NetworkDescription::of(genesis, vec![members]);
    description.checkpoint = match folder.network()? {
        // Do not give an existing member a new checkpoint. If it is on the losing branch of a fork,
        // the checkpoint would keep it from starting, and so from resolving the fork.
        Some(saved) => saved
            .description()
            .checkpoint
            .filter(|saved| *saved == token.checkpoint),
        None => {
            record_invitation(
                folder.path(),
                InvitedBranch {
                    branch: token.branch,
                    height: token.checkpoint.height,
                },
            )?;
            Some(token.checkpoint)
        }
    };

    if folder.holder().is_none() {
        record_token_trust(folder.path(), trust_of(token))?;
    }
    Ok(NetworkFile::new(description)?)
}

fn trust_of(token: &InvitationToken) -> TokenTrust {
    let contacts = token
        .contacts
        .iter()
        .map(|it| KnownMember::new(it.name.clone(), it.peer, it.is_operator));
    TokenTrust {
        height: token.checkpoint.height,
        admission_digest: token.admission_digest,
        contacts: contacts.collect(),
    }
}

/// Applies until a member decides or the token expires. `saved_genesis` is set if this machine has
/// joined before.
fn wait_for_admission(
    launch: &Launch<'_>,
    folder: &NodeDir,
    token: &InvitationToken,
    mut saved_genesis: Option<Genesis>,
) -> Result<Genesis> {
    let mut last_obstacle = String::new();
    let mut has_new_keys = false;
    loop {
        let obstacle = match apply_once(launch, folder, token)? {
            Admission::Admitted(genesis) => {
                launch
                    .screen
                    .finding(&Severity::Ok.of(Kind::Invitation, "accepted"));
                return Ok(*genesis);
            }
            Admission::Refused(reason) => bail!(RefusedError(reason)),
            Admission::Removed if has_new_keys => {
                bail!(RefusedError(
                    "the mesh refuses this machine's new keys".into()
                ))
            }
            Admission::Removed => {
                set_aside(launch, folder)?;
                saved_genesis = None;
                has_new_keys = true;
                continue;
            }
            Admission::OtherMesh if saved_genesis.is_none() => bail!(RefusedError(
                "the token's addresses now belong to another mesh; ask an operator for a new token"
                    .to_owned()
            )),
            Admission::Postponed(reason) => reason,
            Admission::Unreachable | Admission::OtherMesh => {
                let places: Vec<String> = token
                    .addresses()
                    .filter_map(|address| place_of(&address))
                    .collect();
                format!(
                    "no member of this mesh answers at {}; check that one is running and that this \
                     machine can reach it",
                    places.join(", ")
                )
            }
        };

        // A member needs no admission, and its node finds the others when they return.
        if let Some(genesis) = saved_genesis.take() {
            return Ok(genesis);
        }
        if TimeMs(wall_ms()) >= token.expires {
            let expires = token.expires;
            bail!(RefusedError(format!(
                "the invitation expired at {expires}; ask an operator to run `mesh30k invite`"
            )));
        }

        if obstacle != last_obstacle {
            launch.screen.finding(&Severity::Wait.of(
                Kind::Invitation,
                format!("{obstacle}. Retrying until {}", token.expires),
            ));
            last_obstacle = obstacle;
        }
        thread::sleep(RETRY_PAUSE);
    }
}

fn apply_once(launch: &Launch<'_>, folder: &NodeDir, token: &InvitationToken) -> Result<Admission> {
    let newcomer = launch.newcomer(folder)?;
    launch.claim(folder, Some(token.secret_key().public()))?;

    let Newcomer {
        identity,
        registration,
        ..
    } = &newcomer;
    let account_key = identity.account().public();
    let account = KeyPolicy::single(account_key).account();
    let node = registration
        .clone()
        .sign(&token.context, &account, &identity.transport_key());
    let application = Application {
        name: launch.name.clone(),
        account_key,
        validator_key: identity.validator().public(),
        node,
    };

    let admit = application.sign(
        &token.context,
        &token.secret_key(),
        &identity.account(),
        &identity.validator(),
    );
    Applicant {
        token,
        transport: identity.transport()?,
        admit,
    }
    .apply()
    .context("contacting the mesh")
}

/// Renames the directory of a removed member, so that the machine joins with new keys and loses no
/// file.
fn set_aside(launch: &Launch<'_>, folder: &NodeDir) -> Result<()> {
    let aside = folder
        .path()
        .with_added_extension(format!("removed-{}", wall_ms() / 1_000));
    std::fs::rename(folder.path(), &aside)
        .with_context(|| format!("moving {}", folder.path().display()))?;
    let reason = format!(
        "this machine was removed earlier, so it joins as a new member; its old files are in {}",
        aside.display()
    );
    launch
        .screen
        .finding(&Severity::Warn.of(Kind::Node, reason));
    Ok(())
}
