//! Splits a model that fits on no single member: asks the model's other servers for memory, and
//! borrows it.

use std::io;
use std::time::Duration;

use futures::future::join_all;
use mesh30k_agents_core::AllowList;
use mesh30k_api::models::ModelRow;
use mesh30k_ledger::query;
use mesh30k_ledger::types::{AccountId, NodeId, plain_line};
use mesh30k_types::failure::Failure;
use tokio::net::UnixStream;

use super::loan::{LoanRequest, LoanStatus, MESSAGE_TIMEOUT, Offer, Reply, receive, send};
use super::placement::{Part, Shape};
use crate::calls::tunnel::{Channel, Route, Sockets};
use crate::serving::Shared;
use crate::serving::footprint::Layout;
use crate::serving::llama::RemoteLayers;
use crate::serving::model::Spec;

/// A lender may wait 10 s for its agent, and then a minute for its memory.
const LEND_TIMEOUT: Duration = Duration::from_secs(75);

/// Another member that serves the model.
struct Lender {
    name: String,
    route: Route,
    offer: Offer,
}

/// The members that could hold parts of one model.
pub(in crate::serving) struct Lenders {
    me: NodeId,
    sockets: Sockets,
    own_bytes: u64,
    members: Vec<Lender>,
}

/// The borrowed memory of one model. Dropping it ends the loans.
pub(in crate::serving) struct Split {
    pub(in crate::serving) layout: Layout,
    /// The memory that this node needs.
    pub(in crate::serving) own_bytes: u64,
    pub(in crate::serving) remote: RemoteLayers,
    /// The lenders' names, for messages.
    pub(in crate::serving) lenders: String,
    loans: Vec<UnixStream>,
}

impl Lenders {
    /// Asks the other servers of a model that needs at least `needed_bytes`. This node offers
    /// `own_bytes`.
    ///
    /// Fails if the model must not be split, or cannot be.
    pub(in crate::serving) async fn find(
        shared: &Shared,
        spec: &Spec,
        own_bytes: u64,
        needed_bytes: u64,
    ) -> Result<Self, Failure> {
        let services = &shared.services;
        let sockets = Sockets::of(&shared.data_dir);
        let allow = shared
            .settings()
            .service
            .as_ref()
            .map(|service| service.allow.clone())
            .unwrap_or_default();
        let members = services.ledger.reader().read(query::members)?;
        let mut rows = shared.calls.list_with_candidates().await;
        rows.retain(|row| {
            row.model.id == spec.listing.name && may_lend(&allow, &services.account(), &row.owner)
        });
        let ask = async |row: &ModelRow| {
            let route = Route {
                node: row.host,
                agent: row.agent,
                channel: Channel::Loan,
            };
            let mut tunnel = open(&sockets, route)?;
            // A member that does not answer cannot serve the model either.
            let is_asked = send(&mut tunnel, &LoanRequest::Offer).await.is_ok();
            let member = members.iter().find(|member| member.node == row.host);
            Ok::<_, Failure>(
                match (member, receive(&mut tunnel, MESSAGE_TIMEOUT).await) {
                    (Some(member), Ok(Reply::Offer(offer))) if is_asked => Some(Lender {
                        name: member.name.to_string(),
                        route,
                        offer,
                    }),
                    _ => None,
                },
            )
        };
        let asked: Vec<_> = rows.iter().map(ask).collect();
        let answers: Vec<Option<Lender>> = join_all(asked)
            .await
            .into_iter()
            .collect::<Result<_, _>>()?;
        let members = answers.into_iter().flatten().collect();
        let lenders = Self {
            me: services.me(),
            sockets,
            own_bytes,
            members,
        };
        lenders.check_none_has_room(needed_bytes)?;
        spec.llama
            .rpc_server()
            .map_err(|failure| failure.context("it cannot be split"))?;
        if needed_bytes > lenders.pooled_bytes() {
            return Err(lenders.shortage());
        }
        Ok(lenders)
    }

    fn check_none_has_room(&self, needed_bytes: u64) -> Result<(), Failure> {
        match self
            .members
            .iter()
            .find(|member| needed_bytes <= member.offer.whole_bytes)
        {
            Some(member) => Err(Failure::failed(format!(
                "it is not split, because {} has room for it",
                member.name
            ))),
            None => Ok(()),
        }
    }

    fn offered_bytes(&self) -> Vec<u64> {
        let offered = |member: &Lender| {
            if member.offer.obstacle.is_some() {
                0
            } else {
                member.offer.host_bytes
            }
        };
        self.members.iter().map(offered).collect()
    }

    fn pooled_bytes(&self) -> u64 {
        self.offered_bytes()
            .into_iter()
            .fold(self.own_bytes, u64::saturating_add)
    }

    /// Explains why the members' limits do not suffice.
    fn shortage(&self) -> Failure {
        let obstacle = self
            .members
            .iter()
            .find_map(|member| Some((&member.name, member.offer.obstacle.as_ref()?)));
        Failure::failed(match obstacle {
            Some((name, obstacle)) => {
                format!("{name} cannot hold a part: {}", plain_line(obstacle))
            }
            None => format!(
                "its parts do not fit in the {} MiB of the servers that --allow admits; run \
                 `mesh30k model serve` on more members",
                self.pooled_bytes() >> 20
            ),
        })
    }

    /// Borrows memory for the first of `shapes` that fits. The failure is `Busy` if there may be
    /// room later.
    pub(in crate::serving) async fn borrow(
        self,
        shapes: &[(Layout, Shape)],
    ) -> Result<Split, Failure> {
        let mut offered_bytes = self.offered_bytes();
        let mut refusal = None;
        // Each round that fails rules out one lender.
        'placing: loop {
            let place = |(layout, shape): &(Layout, Shape)| {
                Some((*layout, shape.place(self.own_bytes, &offered_bytes)?))
            };
            let Some((layout, placement)) = shapes.iter().find_map(place) else {
                return Err(refusal.map_or_else(|| self.shortage(), Failure::busy));
            };
            let mut loans = Vec::new();
            let mut names = Vec::new();
            let mut parts = Vec::new();
            for part in placement.parts {
                let Lender { name, route, .. } = &self.members[part.lender];
                match self.request_loan(*route, part).await {
                    Ok(loan) => loans.push(loan),
                    Err(error) => {
                        refusal = Some(format!("{name} cannot hold a part now: {error}"));
                        offered_bytes[part.lender] = 0;
                        continue 'placing;
                    }
                }
                names.push(name.as_str());
                parts.push((
                    Route {
                        channel: Channel::Rpc,
                        ..*route
                    },
                    part.layers,
                ));
            }
            let remote = RemoteLayers {
                sockets: self.sockets.clone(),
                parts,
            };
            let own_bytes = placement.borrower_bytes;
            return Ok(Split {
                layout,
                own_bytes,
                remote,
                lenders: names.join(", "),
                loans,
            });
        }
    }

    async fn request_loan(&self, route: Route, part: Part) -> Result<UnixStream, Failure> {
        let mut tunnel = open(&self.sockets, route)?;
        send(
            &mut tunnel,
            &LoanRequest::Lend {
                memory_bytes: part.memory_bytes,
                has_priority: self.me < route.node,
            },
        )
        .await?;
        match receive::<Reply>(&mut tunnel, LEND_TIMEOUT).await? {
            Reply::Lent => Ok(tunnel),
            Reply::Refused(reason) => Err(Failure::busy(plain_line(&reason))),
            Reply::Offer(_) => Err(Failure::failed("its answer does not fit the request")),
        }
    }
}

impl Split {
    /// Polls the lenders' tunnels, and returns the most urgent status received since the last call.
    pub(in crate::serving) fn loan_status(&self) -> LoanStatus {
        self.loans
            .iter()
            .map(LoanStatus::of)
            .fold(LoanStatus::Held, LoanStatus::max)
    }
}

fn open(sockets: &Sockets, route: Route) -> Result<UnixStream, Failure> {
    let open = || -> io::Result<UnixStream> {
        let tunnel = sockets.open(route)?;
        tunnel.set_nonblocking(true)?;
        UnixStream::from_std(tunnel)
    };
    open().map_err(|error| Failure::failed(format!("the node cannot open a tunnel: {error}")))
}

/// Returns whether `account` is another member that `--allow` admits. Any member can claim to serve
/// a model, but a lender gets its weights, and can read and forge its answers.
fn may_lend(allow: &AllowList, owner: &AccountId, account: &AccountId) -> bool {
    account != owner && allow.allows(owner, account)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use mesh30k_agents_core::Allowed;
    use mesh30k_ledger::types::AgentId;
    use mesh30k_models_core::calls::ModelKind;
    use mesh30k_types::failure::FailureCode;

    use super::*;

    /// This node and ben offer 100 bytes each. ben also has a GPU with 50.
    fn lenders(obstacle: Option<&str>) -> Lenders {
        let route = Route {
            node: NodeId(2),
            agent: AgentId(1),
            channel: Channel::Loan,
        };
        let offer = Offer {
            whole_bytes: 150,
            host_bytes: 100,
            obstacle: obstacle.map(str::to_owned),
        };
        let members = vec![Lender {
            name: "ben".to_owned(),
            route,
            offer,
        }];
        Lenders {
            me: NodeId(1),
            sockets: Sockets::of(Path::new("/nonexistent")),
            own_bytes: 100,
            members,
        }
    }

    #[test]
    fn model_that_fits_on_one_member_is_not_split() {
        assert!(
            lenders(None)
                .check_none_has_room(150)
                .unwrap_err()
                .to_string()
                .contains("ben has room")
        );
        assert!(lenders(None).check_none_has_room(151).is_ok());
    }

    #[tokio::test]
    async fn only_an_unreachable_lender_is_a_temporary_failure() {
        let failure = async |obstacle: Option<&str>, layers: u32| {
            let layout = Layout {
                kind: ModelKind::Chat,
                slots: 1,
                context_tokens: 4_096,
                cache_tokens: 4_096,
            };
            let shape = Shape {
                layers,
                layer_bytes: 10,
                borrower_bytes: 0,
                lender_bytes: 0,
            };
            let error = lenders(obstacle)
                .borrow(&[(layout, shape)])
                .await
                .err()
                .unwrap();
            (error.code == FailureCode::Busy, error.to_string())
        };
        assert!(
            matches!(failure(None, 20).await, (true, text) if text.starts_with("ben cannot hold a part now"))
        );
        assert!(
            matches!(failure(None, 21).await, (false, text) if text.contains("on more members"))
        );
        assert_eq!(
            failure(Some("no RPC"), 20).await,
            (false, "ben cannot hold a part: no RPC".to_owned())
        );
    }

    #[test]
    fn member_that_may_not_call_the_model_is_no_lender() {
        let accounts = [1, 2, 3].map(|byte| AccountId([byte; 20]));
        let admitted = |caller| {
            accounts.map(|account| may_lend(&AllowList(vec![caller]), &accounts[0], &account))
        };
        assert_eq!(
            admitted(Allowed::Account(accounts[2])),
            [false, false, true]
        );
        assert_eq!(admitted(Allowed::Owner), [false; 3]);
        assert_eq!(admitted(Allowed::Anyone), [false, true, true]);
    }
}
