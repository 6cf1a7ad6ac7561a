//! The result type of every command, and the renderer that prints it as text or JSON.
//!
//! A command returns an [`Output`], which describes its result in both formats, and `main` passes
//! it to [`emit`]. A command that streams calls [`emit`] for each item. Only this module knows
//! whether `--json` was given, so a command cannot mix text into JSON.
//!
//! [`Output`] is a plain value and not a trait, so the renderer is compiled once and not for each
//! command.

#[cfg(test)]
mod tests;

use std::ffi::OsString;
use std::fmt::Display;
use std::fs::File;
use std::io;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Result, ensure};
use clap::Args;
use mesh30k_ledger::types::visible;
use mesh30k_runtime::output::Lines;
use mesh30k_terminal::{ByteStream, Console, Escapes, Line};
use serde::Serialize;

use crate::error_json::ErrorJson;
use crate::exit::UsageError;
use crate::session::GLOBAL_OPTIONS;

/// The format of this process. It is global because stdout is.
static FORMAT: OnceLock<Format> = OnceLock::new();
/// Whether stdout carries the content of an output file.
static IS_STDOUT_RESERVED: AtomicBool = AtomicBool::new(false);
/// Whether a JSON result has been printed.
static HAS_JSON_RESULT: AtomicBool = AtomicBool::new(false);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Format {
    Text,
    Json,
}

impl Format {
    fn selected() -> Self {
        FORMAT.get().copied().unwrap_or(Self::Text)
    }
}

/// The global flag that selects the format.
#[derive(Args, Clone, Debug)]
pub(crate) struct FormatArgs {
    /// Print JSON instead of text.
    #[arg(long, global = true, help_heading = GLOBAL_OPTIONS)]
    json: bool,
}

impl FormatArgs {
    /// Finds the flag in a command line that does not parse.
    pub(crate) fn among(arguments: &[OsString]) -> Self {
        let mut options = arguments.iter().take_while(|word| *word != "--");
        Self {
            json: options.any(|word| word == "--json"),
        }
    }

    /// Selects the format of all later output. Only the first call has an effect.
    pub(crate) fn select(&self) {
        FORMAT.get_or_init(|| {
            if self.json {
                Format::Json
            } else {
                Format::Text
            }
        });
    }
}

/// A command's result, or one item of a stream: a JSON value, and the text that says the same to a
/// person.
#[must_use = "return the output, or pass it to `emit`"]
pub(crate) struct Output {
    json: Json,
    text: Vec<Text>,
    /// Messages for stderr that follow the result in both formats.
    notes: Vec<String>,
    failure: Option<anyhow::Error>,
}

enum Json {
    Absent,
    /// A value that cannot be serialised fails only the JSON format.
    Ready(serde_json::Result<String>),
    Lazy(Box<dyn FnOnce() -> Result<String>>),
}

enum Text {
    Ready(Piece),
    Lazy(Box<TextWriter>),
}

type TextWriter = dyn FnOnce(&mut Output) -> Result<()>;

/// One write to the terminal. All kinds but `Stderr` go to stdout.
enum Piece {
    Line(String),
    Styled(Line),
    Fragment(String),
    Stderr(String),
}

impl Output {
    /// Returns an output without a JSON value: for text that only introduces a later result, or for
    /// a command that has already emitted everything.
    pub(crate) const fn empty() -> Self {
        Self::of(Json::Absent)
    }

    /// Returns an output whose JSON is `value`, on one line. It has no text yet.
    pub(crate) fn new(value: &impl Serialize) -> Self {
        Self::of(Json::Ready(serde_json::to_string(value)))
    }

    /// Like [`Self::new`], for a value that is slow to fetch. `fetch` runs only if JSON is printed.
    pub(crate) fn lazy<T: Serialize>(fetch: impl FnOnce() -> Result<T> + 'static) -> Self {
        Self::of(Json::Lazy(Box::new(|| {
            Ok(serde_json::to_string(&fetch()?)?)
        })))
    }

    /// Like [`Self::new`], for a value that is already serialised, possibly on several lines.
    pub(crate) const fn serialised(json: String) -> Self {
        Self::of(Json::Ready(Ok(json)))
    }

    /// Returns the content of a JSON file, which is the same in both formats.
    pub(crate) fn json_document(json: &str) -> Self {
        let mut out = Self::serialised(json.to_owned());
        out.lines(json.lines());
        out
    }

    /// Returns the content of a text file, such as a script. Its JSON is one string.
    pub(crate) fn text_document(text: &str) -> Self {
        let mut out = Self::new(&text);
        out.lines(text.lines());
        out
    }

    const fn of(json: Json) -> Self {
        Self {
            json,
            text: Vec::new(),
            notes: Vec::new(),
            failure: None,
        }
    }

    /// Adds a line to the text. Control characters are escaped, including line breaks.
    pub(crate) fn line(&mut self, text: impl Display) {
        self.push(Piece::Line(text.to_string()));
    }

    /// Like [`Self::line`], but returns the output.
    pub(crate) fn with_line(mut self, text: impl Display) -> Self {
        self.line(text);
        self
    }

    /// Adds several lines to the text.
    pub(crate) fn lines(&mut self, lines: impl IntoIterator<Item: Display>) {
        for text in lines {
            self.line(text);
        }
    }

    /// Adds lines that are coloured on a terminal.
    pub(crate) fn styled(&mut self, lines: Vec<Line>) {
        self.text
            .extend(lines.into_iter().map(Piece::Styled).map(Text::Ready));
    }

    /// Adds a borderless table. The columns listed in `right` are right-aligned. Unused money
    /// columns are omitted.
    pub(crate) fn table(&mut self, headings: &[&str], right: &[usize], rows: Vec<Vec<String>>) {
        self.lines(crate::money_columns::table(headings, right, rows));
    }

    /// Adds text that keeps its line breaks and tabs, and does not end the line.
    pub(crate) fn fragment(&mut self, text: &str) {
        self.push(Piece::Fragment(text.to_owned()));
    }

    /// Adds a message for stderr to the text. The JSON format omits it.
    pub(crate) fn hint(&mut self, text: impl Display) {
        self.push(Piece::Stderr(text.to_string()));
    }

    /// Adds text that is slow to fetch, or too large to hold. `write` runs only if text is printed,
    /// and after the earlier text, so it may also copy bytes to stdout.
    pub(crate) fn lazy_text(&mut self, write: impl FnOnce(&mut Self) -> Result<()> + 'static) {
        self.text.push(Text::Lazy(Box::new(write)));
    }

    /// Adds a message for stderr that follows the result in both formats.
    pub(crate) fn note(&mut self, text: impl Display) {
        self.notes.push(text.to_string());
    }

    /// Adds a field to the JSON, if that is an object with fields.
    pub(crate) fn add_json_field(&mut self, name: &str, value: &impl Serialize) {
        if let Json::Ready(Ok(json)) = &mut self.json
            && json.starts_with("{\"")
            && let Ok(value) = serde_json::to_string(value)
        {
            json.insert_str(json.len() - 1, &format!(",\"{name}\":{value}"));
        }
    }

    /// Makes the command fail after its result is printed. The first error is kept.
    pub(crate) fn fail(&mut self, error: impl Into<anyhow::Error>) {
        self.failure.get_or_insert(error.into());
    }

    /// Like [`Self::fail`] if `verdict` is an error. Returns the output.
    pub(crate) fn with_verdict(mut self, verdict: Result<()>) -> Self {
        self.failure = self.failure.or(verdict.err());
        self
    }

    fn push(&mut self, piece: Piece) {
        self.text.push(Text::Ready(piece));
    }

    fn render(self, format: Format, write: &mut dyn FnMut(Piece)) -> Result<()> {
        match format {
            Format::Json => self.json.render(write)?,
            Format::Text => {
                for text in self.text {
                    text.render(write)?;
                }
            }
        }
        for text in self.notes {
            write(Piece::Stderr(text));
        }
        match self.failure {
            Some(error) => Err(error),
            None => Ok(()),
        }
    }
}

impl Json {
    fn render(self, write: &mut dyn FnMut(Piece)) -> Result<()> {
        let json = match self {
            Self::Absent => return Ok(()),
            Self::Ready(json) => json?,
            Self::Lazy(fetch) => fetch()?,
        };
        HAS_JSON_RESULT.store(true, Ordering::Relaxed);
        for line in json.lines() {
            write(Piece::Line(line.to_owned()));
        }
        Ok(())
    }
}

impl Text {
    fn render(self, write: &mut dyn FnMut(Piece)) -> Result<()> {
        match self {
            Self::Ready(piece) => write(piece),
            Self::Lazy(fill) => {
                let mut out = Output::empty();
                let filled = fill(&mut out);
                out.with_verdict(filled).render(Format::Text, write)?;
            }
        }
        Ok(())
    }
}

impl Piece {
    fn print(self) {
        match self {
            Self::Line(text) if !IS_STDOUT_RESERVED.load(Ordering::Relaxed) => {
                mesh30k_terminal::print(&text)
            }
            Self::Line(text) | Self::Stderr(text) => mesh30k_terminal::note(text),
            Self::Styled(line) => line.print(),
            Self::Fragment(text) => mesh30k_terminal::print_part(&text),
        }
    }
}

/// Prints an output in the selected format. Returns the error of a lazy part, or the one given to
/// [`Output::fail`].
pub(crate) fn emit(out: Output) -> Result<()> {
    out.render(Format::selected(), &mut Piece::print)
}

/// Prints the error that ends a command as JSON, if that format is selected. A command that has
/// printed a result gets no second document, which would break the parser of the first.
pub(crate) fn emit_error(error: &ErrorJson) {
    if Format::selected() == Format::Json && !HAS_JSON_RESULT.load(Ordering::Relaxed) {
        Piece::Line(serde_json::json!({ "error": error }).to_string()).print();
    }
}

/// Prints a line of text at once, ahead of a result that takes time. The JSON format omits it.
pub(crate) fn emit_line(text: impl Display) {
    if Format::selected() == Format::Text {
        Piece::Line(text.to_string()).print();
    }
}

/// Like [`emit_line`], for a line that the result does not repeat. The JSON format moves it to
/// stderr.
pub(crate) fn announce(text: String) {
    match Format::selected() {
        Format::Text => Piece::Line(text).print(),
        Format::Json => Piece::Stderr(text).print(),
    }
}

/// Fails with the usage error `reason` if `--json` was given. For output that has no JSON form.
pub(crate) fn require_text(reason: &str) -> Result<()> {
    ensure!(
        Format::selected() == Format::Text,
        UsageError(reason.to_owned())
    );
    Ok(())
}

/// Returns whether stdout carries text for people, and goes to the same place as stderr.
pub(crate) fn is_text_merged() -> bool {
    Format::selected() == Format::Text && mesh30k_terminal::is_merged()
}

/// Returns an unbuffered handle to stdout for a program's own bytes. The JSON format discards them.
pub(crate) fn program_stdout() -> io::Result<ByteStream> {
    match Format::selected() {
        Format::Text => ByteStream::stdout(Escapes::Colours),
        Format::Json => Ok(ByteStream::new(
            File::options().write(true).open("/dev/null")?,
            Escapes::Colours,
        )),
    }
}

/// Returns a console in the selected format, for the testnet's driver.
pub(crate) fn console() -> Console {
    Console::for_testnet(Format::selected() == Format::Json)
}

/// Sends all later lines to stderr, so that they do not mix with a file that is written to stdout.
pub(crate) fn reserve_stdout() {
    IS_STDOUT_RESERVED.store(true, Ordering::Relaxed);
}

/// The stream of a process that runs a node, which must keep running even if stdout is blocked or
/// closed. Clones share one queue.
#[derive(Clone)]
pub(crate) struct Feed(Lines);

impl Feed {
    /// Starts the thread that writes to stdout.
    pub(crate) fn open() -> io::Result<Self> {
        Lines::to(io::stdout()).map(Self)
    }

    /// Like [`emit`], but only queues the lines for stdout, and reports an error on stderr.
    pub(crate) fn emit(&self, out: Output) {
        let mut queue = |piece| match piece {
            Piece::Line(text) | Piece::Fragment(text) => self.0.line(&visible(&text)),
            Piece::Styled(line) => self.0.line(&line.to_string()),
            Piece::Stderr(text) => mesh30k_terminal::note(text),
        };
        if let Err(error) = out.render(Format::selected(), &mut queue) {
            crate::output::error(&error);
        }
    }

    /// Waits briefly for the queued lines to be written.
    pub(crate) fn flush(&self) {
        self.0.flush();
    }
}
