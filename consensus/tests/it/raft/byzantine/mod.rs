//! Frame-level attacks by one member. Each runs against four validators, and against sectors of
//! three and five voters.

mod elections;
mod entries;
mod mesh;

use mesh30k_consensus::group::GroupId;
use mesh30k_raft_sim::SimRuntime;
use openraft::type_config::AsyncRuntime;

use self::mesh::Mesh;

const SECTOR: GroupId = GroupId::sector(1, 0, 0);

fn in_every_group(attack: impl AsyncFn(Mesh)) {
    for (seed, (id, voters)) in (1..).zip([(GroupId::global(0, 0), 4), (SECTOR, 3), (SECTOR, 5)]) {
        SimRuntime::with_seed(seed).block_on(async { attack(Mesh::start(id, voters).await).await });
    }
}
