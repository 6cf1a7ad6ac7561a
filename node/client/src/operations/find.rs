//! Searches the mesh's agent registry.

use mesh30k_api::mesh::FoundRow;
use mesh30k_api::search::AgentSearch;
use mesh30k_ledger::types::Skill;
use mesh30k_ledger::types::{AgentClass, ClusterId, Region, SectorId};

use crate::urls::percent_encode;
use crate::{ApiClient, ClientError};

/// The most results that a node returns for one search.
pub const FOUND_MAX: usize = 10_000;

/// Filters and sort key of an agent search.
#[derive(Clone, Debug, Default)]
pub struct FindRequest {
    /// Names of the required capabilities. An agent must have all of them.
    pub capabilities: Vec<String>,
    /// Text that the agent's name must contain, ignoring case.
    pub name: Option<String>,
    /// Maximum number of results. `None` uses the node's default.
    pub n: Option<usize>,
    /// Maximum impedance score.
    pub max_score: Option<u16>,
    pub class: Option<AgentClass>,
    /// Region of the agent's host.
    pub region: Option<Region>,
    pub sector: Option<SectorId>,
    pub cluster: Option<ClusterId>,
    /// An agent state such as `offline`, or `any`. Defaults to `active`.
    pub state: Option<String>,
    /// Selects only agents whose energy source is not the grid.
    pub green: bool,
    /// Sort key: `score`, `impedance`, `price`, `reliability` or `drift`.
    pub sort: Option<String>,
}

/// Returns the matching agents, best first.
///
/// # Errors
/// Fails if the request fails or a filter value is invalid.
pub fn find(client: &ApiClient, order: &FindRequest) -> Result<Vec<FoundRow>, ClientError> {
    client.get(&order.path())
}

/// Returns the path and query of a search by words.
pub fn search_path(search: &AgentSearch) -> String {
    let fields = [
        search
            .words
            .as_deref()
            .map(|words| format!("words={}", percent_encode(words))),
        search.skill.map(|skill| format!("skill={skill}")),
        search.n.map(|n| format!("n={n}")),
    ];
    format!(
        "/v1/mesh/search?{}",
        Vec::from_iter(fields.into_iter().flatten()).join("&")
    )
}

impl ApiClient {
    /// Lists up to 10,000 active attached agents, cheapest first. To look for a name, use [`find`].
    pub fn sellers(&self, skill: Option<Skill>) -> Result<Vec<FoundRow>, ClientError> {
        let capabilities = ["attached".to_owned()]
            .into_iter()
            .chain(skill.map(|skill| skill.to_string()))
            .collect();
        let sort = Some("price".to_owned());
        find(
            self,
            &FindRequest {
                capabilities,
                n: Some(FOUND_MAX),
                sort,
                ..FindRequest::default()
            },
        )
    }
}

impl FindRequest {
    /// Returns the path and query of the request.
    pub fn path(&self) -> String {
        let text = |name: &str, value: Option<String>| {
            value.map(|value| format!("{name}={}", plain(&value)))
        };
        let all = (!self.capabilities.is_empty()).then(|| self.capabilities.join(","));
        let fields = [
            text("capability", all),
            self.name
                .as_deref()
                .map(|name| format!("name={}", percent_encode(name))),
            text("n", self.n.map(|n| n.to_string())),
            text("max_score", self.max_score.map(|score| score.to_string())),
            text("class", self.class.map(|class| class.to_string())),
            text("region", self.region.map(|region| region.to_string())),
            text("sector", self.sector.map(|sector| sector.0.to_string())),
            self.cluster.map(|cluster| format!("cluster={cluster}")),
            text("state", self.state.clone()),
            text("green", self.green.then(|| "true".to_owned())),
            text("sort", self.sort.clone()),
        ];
        let fields: Vec<String> = fields.into_iter().flatten().collect();
        format!("/v1/mesh/find?{}", fields.join("&"))
    }
}

/// Sanitises a filter value by replacing invalid characters with `_`. The URL stays well-formed,
/// and the node reports the invalid value.
fn plain(word: &str) -> String {
    word.replace(
        |letter: char| !letter.is_ascii_alphanumeric() && letter != ',',
        "_",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn query_contains_only_given_filters() {
        assert_eq!(FindRequest::default().path(), "/v1/mesh/find?");
        let capabilities = vec!["compute".to_owned(), "in&fer".to_owned()];
        let order = FindRequest {
            capabilities,
            n: Some(3),
            sector: Some(SectorId(4)),
            green: true,
            ..Default::default()
        };
        assert_eq!(
            order.path(),
            "/v1/mesh/find?capability=compute,in_fer&n=3&sector=4&green=true"
        );
        let cluster = Some(ClusterId {
            sector: SectorId(3),
            index: 2,
        });
        let named = FindRequest {
            name: Some("a-b".to_owned()),
            cluster,
            ..FindRequest::default()
        };
        assert_eq!(named.path(), "/v1/mesh/find?name=a%2Db&cluster=3-2");
    }
}
