//! A task's input: stores stdin, a file or a directory in the node, as one or more parts.
//!
//! The submodules find the program, the parts and the local files that the command line names.

pub(super) mod array;
mod decimals;
mod each;
pub(super) mod hazards;
mod row_name;
pub(crate) mod source;
mod split;
mod stdin;
mod table;
pub(super) mod template;
pub(super) mod tree;

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufRead, BufReader, IsTerminal as _, Read, Write as _};
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail};
use clap::{Args, ValueEnum};
use mesh30k_api::tasks::{PartSpec, TaskSpec};
use mesh30k_client::ApiClient;
use mesh30k_client::blobs::{LocalTree, Selection};
use mesh30k_client::manifest::Decisions;
use mesh30k_table::DecimalMark;
use mesh30k_tasks::split::Format;
use mesh30k_types::blob::BlobRef;

use self::array::Array;
use self::hazards::Draft;
use self::source::{Kind, Restriction};
pub(super) use self::stdin::OwnPipe;
use self::table::Table;
use self::template::{CommandLine, Placeholder, Values, placeholder_near};
use self::tree::Root;
use super::quantity;
use super::record::sent_files::SentFiles;
use crate::output::note;

const PART_BYTES_DEFAULT: u64 = 8 << 20;
/// The default for attached agents, which accept less input. It leaves room for the header and the
/// last record.
const AGENT_PART_BYTES_DEFAULT: u64 = 1 << 20;
/// A stream of at least this size goes through a temporary file, because its hash must be known
/// before the upload.
const BUFFERED_BYTES_MAX: u64 = 8 << 20;

/// The values of `--split`.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Split {
    /// Cut after a newline.
    Lines,
    /// Cut after a newline outside quotes, and repeat the header in every part.
    Csv,
    /// Cut between FASTQ records of four lines.
    Fastq,
    /// Cut before a line that starts with `>`.
    Fasta,
}

/// The input arguments of `mesh30k run`.
#[derive(Args)]
pub(super) struct Input {
    /// Read the program's stdin from this file
    /// [default: stdin, unless it is a terminal or --array or --each is given]
    #[arg(long, value_name = "FILE", help_heading = "Input")]
    input: Option<PathBuf>,
    /// Use this text as the program's stdin.
    #[arg(long, conflicts_with = "input", help_heading = "Input")]
    text: Option<String>,
    /// Split the input into parts that run in parallel; {index} in an argument is the part's
    /// number, from 0.
    #[arg(long, value_name = "FORMAT", help_heading = "Input")]
    split: Option<Split>,
    /// Cut each part at the first record boundary after this size
    /// [default: 8MiB, or 1MiB for an attached agent]
    #[arg(long, value_name = "SIZE", requires = "split", value_parser = quantity::parse_bytes, help_heading = "Input")]
    part_size: Option<u64>,
    /// With `--split lines`, keep each group of this many lines in one part.
    #[arg(long, value_name = "N", requires = "split", help_heading = "Input")]
    record_lines: Option<NonZeroUsize>,
    /// Run one part for each file in this directory and its subdirectories, or for each line of
    /// this file.
    ///
    /// In the program's arguments, {} is the file's path, {name} is its name without the extension,
    /// and {index} is its number, from 0. If no argument contains {}, the file is the program's
    /// stdin. --out gets the same subdirectories.
    ///
    /// For a list, {} is the line. For a CSV or TSV table with a header, {COLUMN} is the value in
    /// that column. Each part of a native job gets the files that its own arguments name, such as
    /// reads/{sample}.fq.
    #[arg(
        long,
        value_name = "DIR|FILE",
        conflicts_with = "split",
        help_heading = "Input"
    )]
    each: Option<PathBuf>,
    /// The table of --each has decimal commas: pass 1.500,25 as 1500.25. Between semicolons, that
    /// is the default.
    #[arg(long, requires = "each", help_heading = "Input")]
    decimal_comma: bool,
    /// The table of --each has decimal points: pass a value such as 0,1 as it is written.
    #[arg(
        long,
        requires = "each",
        conflicts_with = "decimal_comma",
        help_heading = "Input"
    )]
    decimal_point: bool,
    /// Run one part for each index, such as 1-500, 1,5,9 or 0-100:10; {index} in an argument is the
    /// index.
    #[arg(long, value_name = "INDICES", conflicts_with_all = ["each", "split"], help_heading = "Input")]
    array: Option<Array>,
    /// Follow symbolic links that lead out of the directories of --project, --each and --mount.
    #[arg(long, help_heading = "Input")]
    follow_links: bool,
}

/// Which of a part's own inputs `task retry --current` reads again.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Renewal {
    Nothing,
    Files,
    FilesAndStdin,
}

/// How the input divides into parts.
pub(super) enum Division {
    Whole,
    Split(Format),
    Each(LocalTree),
    Table(Table),
    Array(Array),
    /// The ranks of `--nodes`. They are one job, and no sweep.
    Ranks(Array),
}

impl Division {
    /// Returns the parts that are known without reading the input.
    pub(super) fn drafts(&self, kind: Kind) -> Vec<Draft> {
        match self {
            Self::Whole | Self::Split(_) => Vec::new(),
            Self::Each(files) => each::drafts(files, kind),
            Self::Table(table) => table.drafts(),
            Self::Array(Array(indices)) | Self::Ranks(Array(indices)) => indices
                .iter()
                .map(|index| Draft {
                    name: index.clone(),
                    values: indexed(index),
                })
                .collect(),
        }
    }

    pub(super) fn columns(&self) -> &[String] {
        if let Self::Table(table) = self {
            &table.columns
        } else {
            &[]
        }
    }

    /// Returns the `columns` and the `key_columns` of the task. Only a sweep has any.
    pub(super) fn sweep_columns(&self, args: &[String]) -> (Vec<String>, Vec<usize>) {
        let column = match self {
            Self::Whole | Self::Split(_) | Self::Ranks(_) => return (Vec::new(), Vec::new()),
            Self::Table(table) if table.is_list => "input",
            Self::Table(Table { columns, .. }) => {
                return (columns.clone(), hazards::key_columns(args, columns));
            }
            Self::Each(_) => "file",
            Self::Array(_) => "index",
        };
        (vec![column.to_owned()], vec![0])
    }

    /// Returns a part's values for the [columns of the sweep](Self::sweep_columns).
    fn row(&self, values: Values) -> Vec<String> {
        match self {
            Self::Table(table) if table.is_list => values.cells.into_iter().take(1).collect(),
            Self::Array(_) => vec![values.index],
            _ => values.cells,
        }
    }

    /// Finds the placeholders in `args`, and fails for one that has no value.
    pub(super) fn command_line(&self, args: &[String]) -> Result<CommandLine> {
        let line = CommandLine::parse(args, self.columns());
        if let Some(word) = line
            .unknown
            .as_ref()
            .filter(|_| !matches!(self, Self::Whole))
            && let Some(meant) = placeholder_near(word)
        {
            bail!(
                "there is no placeholder {{{word}}} (did you mean {meant}?). For this very text, \
                 write {{{{{word}}}}}"
            );
        }

        let first_used = |among: [Placeholder; 2]| {
            among
                .into_iter()
                .find(|placeholder| line.uses(*placeholder))
        };

        match self {
            Self::Whole => {
                if let Some(used) = first_used([Placeholder::Index, Placeholder::Name]) {
                    note(format_args!(
                        "hint: {used} stays as it is, because there is no --each, --array or \
                         --split"
                    ));
                }
                Ok(CommandLine::literal(args))
            }
            Self::Each(_) | Self::Table(_) => Ok(line),
            Self::Split(_) | Self::Array(_) | Self::Ranks(_) => {
                match first_used([Placeholder::Path, Placeholder::Name]) {
                    Some(used) => bail!(
                        "{used} has a value only with --each; write {{index}} for the part's \
                         number, or {{{used}}} for the text {used}"
                    ),
                    None => Ok(line),
                }
            }
        }
    }
}

fn indexed(index: impl ToString) -> Values {
    Values {
        index: index.to_string(),
        ..Values::default()
    }
}

impl Input {
    /// Stops this input from reading what a retry takes from its task: stdin, which is gone, and
    /// the input of `--split`, whose parts would no longer fit together after a change.
    pub(super) fn keep_streams(&mut self) -> Renewal {
        let renewal = if self.split.is_some() {
            Renewal::Nothing
        } else if self.each_dir().is_some() || self.file().is_some_and(Path::is_file) {
            return Renewal::FilesAndStdin;
        } else if self
            .file()
            .is_some_and(|file| !file.exists() && !file.starts_with("/dev"))
        {
            // Reading it reports the missing file.
            return Renewal::FilesAndStdin;
        } else {
            Renewal::Files
        };

        if let Some(file) = self.file() {
            note(format_args!(
                "the parts keep the input that they have from {}",
                file.display()
            ));
        }
        self.input = None;
        self.text = Some(String::new());
        renewal
    }

    pub(super) const fn restriction(&self) -> Restriction {
        ("--array", self.array.is_some(), Kind::JOBS)
    }

    /// Returns the rules for reading directories. `output_dir` is the canonical path of `--out`.
    pub(super) fn selection(
        &self,
        has_mounts: bool,
        output_dir: Option<PathBuf>,
    ) -> Result<Selection> {
        if self.follow_links && self.each.is_none() && self.array.is_none() && !has_mounts {
            bail!(
                "--follow-links applies only to --project, --each and --mount; to send a file, \
                 name it with --mount"
            );
        }
        let excluded = output_dir.into_iter().collect();
        Ok(Selection {
            follows_links: self.follow_links,
            excluded,
            ..Selection::default()
        })
    }

    /// Decides how the input divides, without contacting the node.
    pub(super) fn division(
        &self,
        kind: Kind,
        selection: &Selection,
        decisions: &Decisions,
        args: &[String],
    ) -> Result<Division> {
        if let Some(file) = self
            .each
            .as_ref()
            .filter(|path| path.exists() && !path.is_dir())
        {
            if kind == Kind::Agent {
                bail!(
                    "{kind} takes no arguments; for one call per line, use --input FILE --split \
                     lines --part-size 1"
                );
            }
            let comma = self.decimal_comma.then_some(DecimalMark::Comma);
            let mark = comma.or(self.decimal_point.then_some(DecimalMark::Point));
            return Table::read(file, args, mark).map(Division::Table);
        }

        if let Some(dir) = &self.each {
            if self.input.is_some() || self.text.is_some() {
                bail!("with --each DIR, each part's input is its file; remove --input and --text");
            }
            return each::list(dir, kind, selection, decisions).map(Division::Each);
        }

        let Some(split) = self.split else {
            if let Some(file) = self
                .file()
                .filter(|file| kind == Kind::Agent && file.is_file())
            {
                each::check_agent_input(file).context("cannot send the input without --split")?;
            }
            return Ok(self.array.clone().map_or(Division::Whole, Division::Array));
        };

        Ok(Division::Split(match (split, self.record_lines) {
            (Split::Lines, lines) => lines.map_or(Format::Lines, Format::Records),
            (_, Some(_)) => bail!("--record-lines applies only to `--split lines`; remove it"),
            (Split::Csv, None) => Format::Csv,
            (Split::Fastq, None) => Format::Fastq,
            (Split::Fasta, None) => Format::Fasta,
        }))
    }

    /// Gives `spec` its only part, if the input is a pipe of this command's own. Returns the pipe
    /// if the task must get it as a stream.
    pub(super) fn store_pipe(
        &self,
        client: &ApiClient,
        line: &CommandLine,
        spec: &mut TaskSpec,
    ) -> Result<Option<OwnPipe>> {
        if self.text.is_some() || self.file().is_some() {
            return Ok(None);
        }
        let Some(mut pipe) = OwnPipe::open()? else {
            return Ok(None);
        };

        // A public network has no tunnels.
        let streams = !pipe.has_ended() && client.status()?.kind.is_membership_closed();
        let stdin = if streams {
            store_stream(client, io::empty())?
        } else {
            store_stream(client, &mut pipe)?
        };
        spec.options.streams_stdin = streams;
        spec.parts = vec![PartSpec {
            name: String::new(),
            stdin,
            args: line.expand(&Values::default()),
            mounts: Vec::new(),
            values: Vec::new(),
        }];
        Ok(streams.then_some(pipe))
    }

    /// Stores the input in the node and returns the parts.
    pub(super) fn store(
        &self,
        client: &ApiClient,
        division: &Division,
        kind: Kind,
        line: &CommandLine,
        root: &Root,
        sent: &mut SentFiles,
    ) -> Result<Vec<PartSpec>> {
        let part = |name, stdin, values| PartSpec {
            name,
            stdin,
            args: line.expand(&values),
            mounts: Vec::new(),
            values: division.row(values),
        };

        match division {
            Division::Whole => Ok(vec![part(
                String::new(),
                self.store_whole(client, division, kind, sent)?,
                Values::default(),
            )]),
            Division::Each(files) => each::store(client, files, kind, line, root, sent),
            Division::Array(_) | Division::Ranks(_) | Division::Table(_) => {
                let stdin = self.store_whole(client, division, kind, sent)?;
                Ok(division
                    .drafts(kind)
                    .into_iter()
                    .map(|Draft { name, values }| part(name, stdin, values))
                    .collect())
            }
            Division::Split(format) => {
                let default = if kind == Kind::Agent {
                    AGENT_PART_BYTES_DEFAULT
                } else {
                    PART_BYTES_DEFAULT
                };
                let part_bytes = self.part_size.unwrap_or(default);
                let upload = |batch: &[Vec<u8>]| client.put_blob_batch(batch);
                let stored = split::store(self.open()?, *format, part_bytes, upload);
                let stored = stored.map_err(|error| match self.file() {
                    Some(file) => error.context(file.display().to_string()),
                    None => error,
                })?;
                let stdins = stored.parts;

                if let Some(file) = self
                    .file()
                    .filter(|file| file.is_file() && kind != Kind::Agent)
                {
                    sent.add_content(file, stored.whole);
                }

                let has_equal_parts = stdins.iter().collect::<BTreeSet<_>>().len() < stdins.len();
                if has_equal_parts && kind == Kind::Wasm && !line.uses(Placeholder::Index) {
                    note(
                        "hint: parts with equal input draw the same random numbers, unless an \
                         argument has {index}",
                    );
                }

                Ok(stdins
                    .into_iter()
                    .enumerate()
                    .map(|(index, stdin)| part(String::new(), stdin, indexed(index)))
                    .collect())
            }
        }
    }

    fn store_whole(
        &self,
        client: &ApiClient,
        division: &Division,
        kind: Kind,
        sent: &mut SentFiles,
    ) -> Result<BlobRef> {
        match self.file() {
            Some(file) if file.is_file() => {
                let content = client.put_blob_file(file)?;
                sent.add_content(file, content);
                Ok(content)
            }
            None if self.input.is_none() && self.text.is_none() && !io::stdin().is_terminal() => {
                let option = match division {
                    Division::Array(_) => "--array",
                    Division::Ranks(_) => "--nodes",
                    Division::Table(_) => "--each",
                    _ => return stdin::lend(kind, |reader| store_stream(client, reader)),
                };

                stdin::check_unused(option)?;
                store_stream(client, io::empty())
            }
            _ => store_stream(client, self.open()?),
        }
    }

    /// Returns the value of `--each`, if it is a directory.
    pub(super) fn each_dir(&self) -> Option<&Path> {
        self.each.as_deref().filter(|path| path.is_dir())
    }

    /// Returns the values of `--each` and `--input`.
    pub(super) fn paths(&self) -> impl Iterator<Item = &Path> {
        self.each.as_deref().into_iter().chain(self.file())
    }

    /// Returns the input file. `-` means stdin.
    fn file(&self) -> Option<&Path> {
        self.input.as_deref().filter(|path| *path != Path::new("-"))
    }

    fn open(&self) -> Result<Box<dyn BufRead + '_>> {
        if let Some(text) = &self.text {
            return Ok(Box::new(text.as_bytes()));
        }
        match self.file() {
            Some(path) if path.is_dir() => {
                bail!("{} is a directory; use --each or --mount", path.display())
            }
            Some(path) => {
                let file =
                    File::open(path).with_context(|| format!("cannot read {}", path.display()))?;
                Ok(Box::new(BufReader::new(file)))
            }
            None if self.input.is_none() && io::stdin().is_terminal() => Ok(Box::new(io::empty())),
            None => Ok(Box::new(io::stdin().lock())),
        }
    }
}

/// Stores a stream of unknown length as one blob, in constant memory.
fn store_stream(client: &ApiClient, mut reader: impl Read) -> Result<BlobRef> {
    let mut head = Vec::new();
    reader
        .by_ref()
        .take(BUFFERED_BYTES_MAX)
        .read_to_end(&mut head)
        .context("cannot read the input")?;
    if (head.len() as u64) < BUFFERED_BYTES_MAX {
        return Ok(client.put_blob_bytes(&head)?);
    }

    let mut spool = || -> io::Result<tempfile::NamedTempFile> {
        let mut file = tempfile::NamedTempFile::new()?;
        file.write_all(&head)?;
        io::copy(&mut reader, file.as_file_mut())?;
        Ok(file)
    };
    let file = spool()
        .context("cannot copy the input to a temporary file; use --input FILE, or set TMPDIR")?;
    Ok(client.put_blob_file(file.path())?)
}
