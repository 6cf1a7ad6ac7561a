//! `--image` and `task pull`: runs a native job in a container image.
//!
//! This command, and not the node, talks to the registry, so credentials stay with the user. It
//! stores each layer as a blob, and turns the image's variables and entrypoint into those of the
//! job. A host gets only the layers.

mod oci;
mod pull;
mod skopeo;

use std::collections::BTreeMap;
use std::env::consts::ARCH;
use std::path::Path;

use anyhow::Result;
use clap::{Args, ValueEnum};
use mesh30k_api::tasks::NativeProgram;
use mesh30k_client::ApiClient;
use mesh30k_types::blob::{BlobRef, Tree, TreeEntry};
use mesh30k_types::native::{Environment, EnvironmentKind};
use serde::Serialize;

use self::oci::Defaults;
use self::pull::Stored;
use crate::output::note;
use crate::render::Output;
use crate::session::Session;

/// Variables that the job does not inherit from the image, because the image's directories are
/// read-only.
const OWN_VARIABLES: [&str; 3] = ["HOME", "TMPDIR", "PWD"];

#[derive(Args)]
pub(super) struct ImageArgs {
    /// Run a native job in a container image: a name in a registry, or a .tar file from
    /// `docker save`.
    ///
    /// Your machine pulls it with skopeo and your registry login. Hosts need bubblewrap, but no
    /// container software.
    #[arg(
        long,
        value_name = "IMAGE",
        conflicts_with = "environment",
        help_heading = "Environment"
    )]
    pub(super) image: Option<String>,
    /// Use the image's build for this platform [default: this machine's processor]
    #[arg(long, requires = "image", help_heading = "Environment")]
    platform: Option<Platform>,
    /// Run the command itself, instead of passing it to the image's entrypoint.
    #[arg(long, requires = "image", help_heading = "Environment")]
    no_entrypoint: bool,
}

/// Arguments of `task pull`.
#[derive(Args)]
pub(crate) struct Pull {
    /// A name in a registry, or a .tar file from `docker save`.
    image: String,
    /// Use the image's build for this platform [default: this machine's processor]
    #[arg(long)]
    platform: Option<Platform>,
}

/// The platforms on which native jobs run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Platform {
    #[value(name = "linux/amd64")]
    Amd64,
    #[value(name = "linux/arm64")]
    Arm64,
}

/// An image whose layers are in the node. It is the JSON output of `task pull`.
#[derive(Serialize)]
pub(super) struct Image {
    /// The name with its digest, or the path of an archive.
    pub(super) pinned: String,
    environment: Environment,
    layers: Vec<BlobRef>,
    env: BTreeMap<String, String>,
    /// The image's `HOME`, which is not in `env`.
    #[serde(skip)]
    home: Option<String>,
    entrypoint: Vec<String>,
    working_dir: Option<String>,
}

impl ImageArgs {
    /// Stores the image in the node, if there is one.
    pub(super) fn store(&self, client: &ApiClient) -> Result<Option<Image>> {
        let name = self.image.as_deref();
        name.map(|name| Image::store(client, name, self.platform))
            .transpose()
    }

    /// Makes `program`, whose arguments and variables are complete, run in the image. `is_set` says
    /// whether the user has given a variable, which may be a secret.
    pub(super) fn apply(
        &self,
        image: Image,
        program: &mut NativeProgram,
        is_set: impl Fn(&str) -> bool,
    ) {
        if self.image.as_ref() != Some(&image.pinned) {
            note(format_args!("using {}", image.pinned));
        }
        if let Some(dir) = &image.working_dir {
            note(format_args!(
                "the job starts in its own directory, and not in the image's {dir}"
            ));
        }
        if !is_set("HOME") {
            note(home_notice(image.home.as_deref().unwrap_or("DIR")));
        }

        if !self.no_entrypoint && !image.entrypoint.is_empty() {
            let entrypoint = image.entrypoint.join(" ");
            note(format_args!(
                "the image's entrypoint `{entrypoint}` gets the command; --no-entrypoint skips it"
            ));
            program.args.splice(..0, image.entrypoint);
        }

        program
            .env
            .extend(image.env.into_iter().filter(|(name, _)| !is_set(name)));
        program.environment = Some(image.environment);
    }
}

/// Returns a notice that the job's `HOME` is not the image's. Programs silently use their defaults
/// if they find no settings there. An image has a home directory even if it does not set `HOME`.
fn home_notice(home: &str) -> String {
    format!(
        "the job's HOME is an empty directory; if it needs settings or packages from the image's \
         own, add --env HOME={home}, which is read-only"
    )
}

impl Pull {
    pub(crate) fn run(&self, session: &Session) -> Result<Output> {
        let image = Image::store(&session.home_node()?, &self.image, self.platform)?;
        let mut out = Output::new(&image);
        out.line(image.pinned);
        Ok(out)
    }
}

impl Image {
    pub(super) fn sets(&self, variable: &str) -> bool {
        self.env.contains_key(variable)
    }

    fn store(client: &ApiClient, name: &str, platform: Option<Platform>) -> Result<Self> {
        let platform = platform.unwrap_or(if ARCH == "aarch64" {
            Platform::Arm64
        } else {
            Platform::Amd64
        });
        let (pinned, Stored { layers, defaults }) = pull::store(client, name, platform)?;

        let entries = layers
            .iter()
            .enumerate()
            .map(|(index, layer)| (format!("{index:03}"), TreeEntry::File(*layer)));
        let lock = client.put_blob_bytes(&Tree::new(entries.collect())?.to_bytes())?;
        let environment = Environment {
            kind: EnvironmentKind::Image,
            platform: platform.of_hosts().to_owned(),
            lock,
            wheels: None,
            glibc_minor: None,
        };

        let Defaults {
            env,
            entrypoint,
            working_dir,
        } = defaults;
        let working_dir = working_dir.filter(|dir| !matches!(dir.as_str(), "" | "/"));

        let pairs = env.iter().flatten().filter_map(|pair| pair.split_once('='));
        let mut env: BTreeMap<_, _> = pairs
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect();
        let home = env.get("HOME").cloned();
        env.retain(|name, _| !name.is_empty() && !OWN_VARIABLES.contains(&name.as_str()));

        // Docker takes `[""]` for no entrypoint.
        let mut entrypoint = entrypoint
            .filter(|words| words != &[""])
            .unwrap_or_default();
        if let Some(command) = entrypoint
            .first_mut()
            .filter(|command| command.contains('/'))
        {
            *command = Path::new(working_dir.as_deref().unwrap_or("/"))
                .join(&*command)
                .display()
                .to_string();
        }

        Ok(Self {
            pinned,
            environment,
            layers,
            env,
            home,
            entrypoint,
            working_dir,
        })
    }
}

impl Platform {
    /// Returns the processor, as images name it.
    const fn architecture(self) -> &'static str {
        match self {
            Self::Amd64 => "amd64",
            Self::Arm64 => "arm64",
        }
    }

    /// Returns the platform, as environments name it.
    const fn of_hosts(self) -> &'static str {
        match self {
            Self::Amd64 => "linux-64",
            Self::Arm64 => "linux-aarch64",
        }
    }
}
