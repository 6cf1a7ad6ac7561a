//! What the front page tells a stranger: the two ways in, what a node does to its machine, where to
//! get the program, and where the explorer is.

use mesh30k_home::config::NetworkFile;
use mesh30k_ledger::types::ChainId;
use mesh30k_terminal::utc;
use mesh30k_text::CommandLine;

use super::html::{Html, command, hint, html, panel};
use crate::mirrors::is_mirrored;

/// The network file's page from which to download the program.
const DOWNLOAD_PAGE: &str = "download";
/// The network file's page that is the program's git repository.
const SOURCE_PAGE: &str = "source";
/// The network file's page that is an explorer, for a front page without a gateway beside it.
const EXPLORER_PAGE: &str = "explorer";
/// URL of the directory with the latest release, set at build time.
const RELEASE_URL: Option<&str> = option_env!("MESH30K_RELEASE_URL");

pub(super) struct Welcome<'a> {
    pub(super) chain: &'a str,
    pub(super) network: Option<&'a NetworkFile>,
    /// The URLs of the network file, with its fingerprint.
    pub(super) join_urls: &'a [String],
    /// Whether a node serves the page, with its gateway beside it.
    pub(super) is_live: bool,
}

impl Welcome<'_> {
    /// Renders the panels in the order in which a stranger needs them.
    pub(super) fn panels(&self) -> Html {
        let installation = installation(
            self.page(DOWNLOAD_PAGE),
            RELEASE_URL,
            self.page(SOURCE_PAGE),
        );
        let panels = [
            self.with_node(),
            self.without_node(),
            Some(html!(include_str!("effects.html"))),
            Some(panel("Get the program", &installation)),
        ];
        panels.into_iter().flatten().collect()
    }

    /// Renders a short link to the explorer, if there is one.
    pub(super) fn explorer_link(&self) -> Html {
        self.explorer()
            .map(|url| html!(r#"<a href="{}">Explorer</a>"#, url))
            .into()
    }

    /// Renders the explorer's link and search field, if there is an explorer.
    pub(super) fn search(&self) -> Html {
        let Some(explorer) = self.explorer() else {
            return Html::default();
        };

        let body = html!(
            r#"<p><a href="{0}">Open the explorer</a> for blocks, proposals, validators and nodes, or find your own node, payment or vote.</p>
<form id="search" action="{0}" role="search" autocomplete="off"><input name="text" type="search" maxlength="128" required spellcheck="false" autocapitalize="none" aria-label="Search the ledger" placeholder="Address, id, number or name"><button>Search</button></form>"#,
            explorer
        );
        panel("Look inside", &body)
    }

    pub(super) fn is_test_network(&self) -> bool {
        let chain = self.chain.parse::<ChainId>();
        chain.is_ok_and(|chain| chain.is_test_network())
    }

    fn with_node(&self) -> Option<Html> {
        let join = |url: &String| command(&CommandLine::new("mesh30k join").url(url).to_string());
        let (first, others) = self.join_urls.split_first()?;
        let benefit = if self.is_test_network() {
            "Your node gets free FTNS, so you can run programs, pay, and vote on new proposals."
        } else {
            "Your node can then run programs on the network, and earn FTNS."
        };

        let mirrors = (!others.is_empty()).then(|| {
            html!(
                "<details><summary>If that server is down</summary>{}</details>",
                others.iter().map(join).collect::<Html>()
            )
        });
        let expiry = self
            .network?
            .description()
            .expiry()
            .map(|time| hint(&format!("The network file is valid until {}.", utc(time))));
        Some(html!(
            r##"<section id="join"><h2>Join with a node</h2>{}<p>{} First <a href="#program">get the program</a>.</p>{}{}</section>"##,
            join(first),
            benefit,
            Html::from(mirrors),
            Html::from(expiry)
        ))
    }

    /// Returns `None` unless the network is known to have a gateway.
    fn without_node(&self) -> Option<Html> {
        self.explorer()?;
        let url = self.join_urls.first()?;
        let name = self.chain.strip_suffix("-testnet").unwrap_or(self.chain);

        let commands = [
            CommandLine::new("mesh30k network add").arg(name).url(url),
            CommandLine::new("mesh30k wallet key add me"),
            CommandLine::new("mesh30k --network")
                .arg(name)
                .arg("wallet")
                .arg("balance"),
        ];
        Some(html!(
            r#"<section id="wallet"><h2>Or use it without a node</h2>{}{}</section>"#,
            commands
                .iter()
                .map(|line| command(&line.to_string()))
                .collect::<Html>(),
            hint(
                "Your account exists once someone has sent it FTNS. You can then pay and vote. \
                 Nothing keeps running, and the command checks the gateway’s proofs. Running \
                 programs and the faucet need a node."
            )
        ))
    }

    /// Returns the explorer's URL. It is relative on a served page, which may be behind a proxy.
    fn explorer(&self) -> Option<String> {
        if self.is_live {
            return Some("explorer".to_owned());
        }
        if let Some(url) = self.page(EXPLORER_PAGE) {
            return Some(url.to_owned());
        }

        // The node that serves the file of a launched network has a gateway on the same port.
        self.network.filter(|file| is_mirrored(file))?;
        let (base, _) = self.page(NetworkFile::JOIN_PAGE)?.rsplit_once('/')?;
        Some(format!("{base}/explorer"))
    }

    /// Looks up a page of the network file. Only web URLs may become links.
    fn page(&self, name: &str) -> Option<&str> {
        let url = self.network?.description().pages.get(name)?;
        is_web_url(url).then_some(url)
    }
}

fn is_web_url(url: &str) -> bool {
    url.starts_with("https://") || url.starts_with("http://")
}

/// Says how to get the program from the places that are known.
fn installation(download: Option<&str>, release: Option<&str>, source: Option<&str>) -> Html {
    let release = release.filter(|url| is_web_url(url));
    let prebuilt = match (download, release) {
        (Some(url), _) => html!(r#"<p>Download it from <a href="{0}">{0}</a>.</p>"#, url),
        (None, Some(url)) => html!(
            r#"<p>Download <a href="{}/install.sh">install.sh</a>. It installs the latest release, without root:</p>{}"#,
            url.trim_end_matches('/'),
            command("sh install.sh")
        ),
        (None, None) => Html::default(),
    };

    let build = match source {
        Some(url) => {
            let cargo = CommandLine::new("cargo install --locked --git");
            html!(
                r#"<p>To build it from <a href="{}">its source</a>, you need Rust 1.100, and on Debian:</p>{}{}"#,
                url,
                command("sudo apt install g++ libclang-dev bubblewrap"),
                command(&cargo.url(url).arg("mesh30k").to_string())
            )
        }
        None if prebuilt.0.is_empty() => html!(
            "<p>This network names no download. Ask whoever sent you here for the source \
             repository, and run this in a clone:</p>{}{}",
            command("make install"),
            hint(
                "It offers to install missing build tools, and puts the program into \
                 ~/.cargo/bin. A first build takes 7 to 40 minutes on two cores."
            )
        ),
        None => Html::default(),
    };
    html!(
        r#"<p id="program">mesh30k is one experimental program for Linux.</p>{}{}"#,
        prebuilt,
        build
    )
}

#[cfg(test)]
mod tests {
    use mesh30k_home::config::Layers;

    use super::*;

    #[test]
    fn installation_names_only_known_places() {
        let unknown = installation(None, Some(""), None).0;
        assert!(unknown.contains("make install") && !unknown.contains("href"));

        let release = installation(None, Some("https://example.org/latest/"), None).0;
        assert!(release.contains(r#"href="https://example.org/latest/install.sh""#));
        assert!(!release.contains("make install"));

        let both = installation(Some("https://a.example"), None, Some("https://b.example/x")).0;
        assert!(both.contains(r#"href="https://a.example""#));
        assert!(both.contains("cargo install --locked --git https://b.example/x mesh30k"));
    }

    #[test]
    fn exported_page_without_a_gateway_has_no_search() {
        let welcome = |is_live| Welcome {
            chain: "harbour-testnet",
            network: None,
            join_urls: &[],
            is_live,
        };
        assert!(welcome(true).search().0.contains(r#"action="explorer""#));
        assert_eq!(welcome(false).search().0, "");
    }

    #[test]
    fn stated_effects_are_the_defaults() {
        let config = Layers::new().finish().unwrap();
        let effects = include_str!("effects.html");
        for mib in [config.ledger.retention_mib, config.blobs.quota_mib] {
            assert!(effects.contains(&format!(" {} GiB ", mib / 1024)), "{mib}");
        }

        let resources = &config.resources;
        assert!(config.tasks.enabled && config.native.allow.is_empty());
        assert!(resources.memory_mib == 0 && resources.back_off_when_busy);
        assert!(resources.back_off_on_battery && resources.back_off_when_hot);
    }
}
