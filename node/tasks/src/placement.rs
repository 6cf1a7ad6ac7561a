//! Runs the placement logic on this node's current view of the mesh.

use mesh30k_membership::mesh::MeshHandle;
use mesh30k_tasks_core::placement::{CarbonTable, Choice, PlacementError, PlacementRequest, place, place_around};

/// Chooses agents for the parts of a task from the registry, avoiding frozen scopes and open circuit breakers.
pub(crate) async fn choose(
    mesh: &MeshHandle,
    request: &PlacementRequest,
    carbon: &CarbonTable,
) -> Result<Vec<Choice>, PlacementError> {
    mesh.refresh().await;
    let (registry, freezes, now) = (mesh.registry(), mesh.freezes().view(), mesh.now());
    let plain = |request: &_| place(&registry, freezes.active(), carbon, request, now);
    place_around(&registry, (&mesh.health().view(), getrandom::u64().unwrap_or(0)), request, plain)
}
