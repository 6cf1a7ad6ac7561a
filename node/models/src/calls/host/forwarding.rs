//! Forwards the bytes of [tunnels](crate::calls::tunnel) between local sockets and the mesh.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use mesh30k_ledger::codec::encode;
use mesh30k_membership::tunnel::{self, Pending, SETUP_TIMEOUT};
use mesh30k_p2p::{AcceptError, Lane, RateLimit};
use mesh30k_runtime::supervise::{spawn, spawn_restarted};
use mesh30k_runtime::{access, lanes};
use mesh30k_types::failure::Failure;
use tokio::io::AsyncWriteExt as _;
use tokio::net::{UnixListener, UnixStream};
use tokio::time::{sleep, timeout};

use super::ModelHost;
use crate::calls::tunnel::{Channel, Route, Sockets};

const ACCEPT_RETRY: Duration = Duration::from_secs(1);

impl tunnel::Route for Route {
    const LANE: Lane = lanes::RPC;
    const BUDGET: RateLimit = access::RPC.quota;
}

impl ModelHost {
    /// Forwards tunnels until the node shuts down. Only a member of a private mesh may call it.
    pub(crate) fn start_forwarding(self: &Arc<Self>, sockets: &Sockets) -> Result<(), AcceptError> {
        let inbound = (
            Arc::clone(self),
            self.services.tunnels().listen::<Route>()?,
            sockets.clone(),
        );
        spawn_restarted("rpc-inbound", inbound, |(host, listener, sockets)| {
            let host = Arc::clone(host);
            let sockets = sockets.clone();
            Box::pin(listener.serve(move |node, route, pending| {
                host.forward_inbound(Route { node, ..route }, pending, sockets)
            }))
        });

        match sockets.listen_async(&sockets.node()) {
            Ok(listener) => {
                let outbound = (Arc::clone(self), listener);
                spawn_restarted("rpc-outbound", outbound, |(host, listener)| {
                    Box::pin(Arc::clone(host).serve_own_service(listener))
                });
            }
            // Most nodes never need it.
            Err(error) => {
                tracing::info!(%error, path = %sockets.node().display(), "this node cannot split a model")
            }
        }
        Ok(())
    }

    async fn serve_own_service(self: Arc<Self>, listener: &UnixListener) {
        while let Some(accepted) = self
            .services
            .shutdown
            .run_until_cancelled(listener.accept())
            .await
        {
            let Ok((local, _)) = accepted else {
                // The process may have run out of descriptors.
                sleep(ACCEPT_RETRY).await;
                continue;
            };
            let host = Arc::clone(&self);
            spawn("rpc-tunnel", async move {
                if let Err(error) = host.forward_outbound(local).await {
                    tracing::debug!(%error, "outbound tunnel ended");
                }
            });
        }
    }

    async fn forward_inbound(
        self: Arc<Self>,
        route: Route,
        pending: Pending,
        sockets: Sockets,
    ) -> io::Result<()> {
        let local = self
            .connect_locally(route, &sockets)
            .await
            .map_err(|error| Failure::declined(error.to_string()));
        let (tunnel, local) = pending.decide(local).await?;
        tunnel.splice(local, || !self.is_frozen(route.agent)).await
    }

    async fn connect_locally(&self, route: Route, sockets: &Sockets) -> io::Result<UnixStream> {
        if self.is_frozen(route.agent) || (route.channel == Channel::Loan && !self.serves(route)) {
            return Err(ErrorKind::PermissionDenied.into());
        }
        match route.channel {
            Channel::Loan => {
                let mut service = UnixStream::connect(sockets.service()).await?;
                service.write_all(&encode(&route)).await?;
                Ok(service)
            }
            // This socket exists only while the service lends to this member.
            Channel::Rpc => UnixStream::connect(sockets.rpc_server(route)).await,
        }
    }

    async fn forward_outbound(&self, mut local: UnixStream) -> io::Result<()> {
        let route = timeout(SETUP_TIMEOUT, Route::read(&mut local)).await??;
        let tunnel = self
            .services
            .tunnels()
            .open(route.node, &route)
            .await
            .map_err(io::Error::other)?;
        tunnel.splice(local, || !self.is_frozen(route.agent)).await
    }

    /// Returns whether the borrower may call the agent. Only then may it borrow the agent's memory.
    fn serves(&self, route: Route) -> bool {
        let Some(borrower) = self.services.node(route.node) else {
            return false;
        };
        self.describe_models(&borrower)
            .iter()
            .any(|served| served.terms.agent == route.agent)
    }
}
