//! Generates shell completions, man pages and the OpenAPI description.

mod reference;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use clap::{Args, Command, CommandFactory as _};
use clap_complete::Shell;
use clap_mangen::Man;

use crate::Cli;
use crate::files::replace;
use crate::output::note;
use crate::render::Output;

#[derive(Args)]
#[command(after_help = "Examples:\n  \
    mesh30k completions bash > ~/.local/share/bash-completion/completions/mesh30k\n  \
    mesh30k completions fish > ~/.config/fish/completions/mesh30k.fish")]
pub(crate) struct Completions {
    /// Shell to generate completions for.
    shell: Shell,
}

impl Completions {
    pub(crate) fn run(self) -> Result<Output> {
        let mut script = Vec::new();
        clap_complete::generate(
            self.shell,
            &mut Cli::command().disable_help_subcommand(true),
            "mesh30k",
            &mut script,
        );
        Ok(Output::text_document(&String::from_utf8(script)?))
    }
}

#[derive(Args)]
#[command(after_help = "Example: mesh30k manual --out ~/.local/share/man/man1")]
pub(crate) struct Manual {
    /// Output directory, created if missing.
    #[arg(long, short, value_name = "DIR", value_parser = crate::files::directory)]
    out: PathBuf,
    /// Write the reference of commands, configuration, ledger parameters and errors as Markdown
    /// instead.
    #[arg(long)]
    markdown: bool,
}

impl Manual {
    pub(crate) fn run(self) -> Result<Output> {
        let mut program = Cli::command().disable_help_subcommand(true);
        program.build();
        let folder = self.out.display();

        if self.markdown {
            fs::create_dir_all(&self.out).with_context(|| format!("creating {folder}"))?;
            for (name, page) in reference::pages(&program) {
                replace(&self.out.join(name), &page)?;
            }
            return Ok(Output::empty());
        }

        let pages = fs::create_dir_all(&self.out).and_then(|()| write_pages(&program, &self.out));
        let pages = pages.with_context(|| format!("writing man pages to {folder}"))?;
        note(format_args!("Wrote {pages} man pages to {folder}."));
        Ok(Output::empty())
    }
}

/// Writes a man page for the command and each of its subcommands. Returns the number of pages.
fn write_pages(command: &Command, folder: &Path) -> std::io::Result<usize> {
    let man = Man::new(command.clone()).source(concat!("mesh30k ", env!("CARGO_PKG_VERSION")));
    let mut page = Vec::new();
    man.render(&mut page)?;
    // The EXTRA section contains examples, so preserve its line breaks with `.nf`.
    let page = String::from_utf8_lossy(&page).replace(".SH EXTRA\n", ".SH NOTES\n.nf\n");
    fs::write(folder.join(man.get_filename()), page)?;

    let mut subcommands = command
        .get_subcommands()
        .filter(|subcommand| !subcommand.is_hide_set());
    subcommands.try_fold(1, |pages, subcommand| {
        Ok(pages + write_pages(subcommand, folder)?)
    })
}

#[derive(Args)]
#[command(after_help = "Example: mesh30k openapi > openapi.json")]
pub(crate) struct Openapi;

impl Openapi {
    pub(crate) fn run(self) -> Result<Output> {
        Ok(Output::json_document(&serde_json::to_string_pretty(
            &mesh30k_server::description(),
        )?))
    }
}
