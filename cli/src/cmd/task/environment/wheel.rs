//! Writes a wheel: a ZIP archive with a `RECORD`. The same files always give the same bytes, so
//! hosts keep their build of the environment.

use std::io::{self, Seek, Write};

use zip::write::SimpleFileOptions;
use zip::{CompressionMethod, DateTime, System, ZipWriter};

use super::installed::record_hash;

/// Hosts check the platform by other means, so every wheel claims to suit all.
const WHEEL: &str = "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n";
/// No entry depends on the time or on the system.
const ENTRY: SimpleFileOptions = SimpleFileOptions::DEFAULT
    .compression_method(CompressionMethod::Deflated)
    .compression_level(Some(1))
    .last_modified_time(DateTime::DEFAULT)
    .system(System::Unix);

pub(super) struct WheelWriter<W: Write + Seek> {
    archive: ZipWriter<W>,
    /// The name of the `.dist-info` directory.
    info: String,
    record: csv::Writer<Vec<u8>>,
}

impl<W: Write + Seek> WheelWriter<W> {
    /// `stem` is the name of the `.dist-info` directory, without that suffix.
    pub(super) fn new(out: W, stem: &str) -> Self {
        Self {
            archive: ZipWriter::new(out),
            info: format!("{stem}.dist-info"),
            record: csv::Writer::from_writer(Vec::new()),
        }
    }

    pub(super) fn add(
        &mut self,
        name: &str,
        content: &[u8],
        is_executable: bool,
    ) -> io::Result<()> {
        let size = content.len().to_string();
        self.record
            .write_record([name, &record_hash(content), &size])?;
        self.add_entry(name, content, is_executable)
    }

    /// Adds an empty directory, whose name has a final slash. `RECORD` lists only files.
    pub(super) fn add_directory(&mut self, name: &str) -> io::Result<()> {
        Ok(self.archive.add_directory(name, ENTRY)?)
    }

    /// Adds `WHEEL` and `RECORD`, and flushes the archive.
    pub(super) fn finish(mut self) -> io::Result<()> {
        self.add(&format!("{}/WHEEL", self.info), WHEEL.as_bytes(), false)?;
        let name = format!("{}/RECORD", self.info);
        self.record.write_record([name.as_str(), "", ""])?;
        self.record.flush()?;
        let record = self.record.get_ref().clone();
        self.add_entry(&name, &record, false)?;
        self.archive.finish()?.flush()
    }

    fn add_entry(&mut self, name: &str, content: &[u8], is_executable: bool) -> io::Result<()> {
        let mode = if is_executable { 0o755 } else { 0o644 };
        self.archive
            .start_file(name, ENTRY.unix_permissions(mode))?;
        self.archive.write_all(content)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use zip::ZipArchive;

    use super::*;

    fn example() -> Cursor<Vec<u8>> {
        let mut bytes = Cursor::new(Vec::new());
        let mut wheel = WheelWriter::new(&mut bytes, "a-1");
        wheel.add("a/é, b.py", b"x = 1\n", false).unwrap();
        wheel.add("a-1.data/scripts/a", b"#!python", true).unwrap();
        wheel.add_directory("a-1.data/data/empty/").unwrap();
        wheel.finish().unwrap();
        bytes
    }

    #[test]
    fn wheel_is_reproducible_and_keeps_modes() {
        assert_eq!(example(), example());

        let mut archive = ZipArchive::new(example()).unwrap();
        for (name, mode) in [
            ("a/é, b.py", 0o100_644),
            ("a-1.data/scripts/a", 0o100_755),
            ("a-1.data/data/empty/", 0o040_755),
        ] {
            let entry = archive.by_name(name).unwrap();
            assert_eq!(entry.unix_mode(), Some(mode), "{name}");
            assert_eq!(entry.last_modified(), Some(DateTime::DEFAULT), "{name}");
        }

        let record = io::read_to_string(archive.by_name("a-1.dist-info/RECORD").unwrap()).unwrap();
        assert!(record.starts_with("\"a/é, b.py\",sha256="), "{record}");
        assert!(record.ends_with("\na-1.dist-info/RECORD,,\n"), "{record}");
    }
}
