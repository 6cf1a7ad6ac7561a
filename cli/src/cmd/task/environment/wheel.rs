//! Writes a wheel: a ZIP archive with a `RECORD`. The same files always give the same bytes, so
//! hosts keep their build of the environment.

use std::io::{self, Write};

use flate2::write::DeflateEncoder;
use flate2::{Compression, Crc};

use super::installed::record_hash;

/// Hosts check the platform by other means, so every wheel claims to suit all.
const WHEEL: &str = "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n";
/// ZIP 2.0, UTF-8 names, Deflate, and midnight on 1 January 1980.
const ENTRY_FORMAT: [u16; 5] = [20, 1 << 11, 8, 0, 0x21];
const MADE_ON_UNIX: u16 = (3 << 8) | 20;

pub(super) struct WheelWriter<W> {
    out: W,
    /// The name of the `.dist-info` directory.
    info: String,
    written_bytes: usize,
    entries: usize,
    central_directory: Vec<u8>,
    record: csv::Writer<Vec<u8>>,
}

impl<W: Write> WheelWriter<W> {
    /// `stem` is the name of the `.dist-info` directory, without that suffix.
    pub(super) fn new(out: W, stem: &str) -> Self {
        Self {
            out,
            info: format!("{stem}.dist-info"),
            written_bytes: 0,
            entries: 0,
            central_directory: Vec::new(),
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
        self.add_entry(name, &[], true)
    }

    /// Adds `WHEEL` and `RECORD`, and flushes the archive.
    pub(super) fn finish(mut self) -> io::Result<()> {
        self.add(&format!("{}/WHEEL", self.info), WHEEL.as_bytes(), false)?;
        let name = format!("{}/RECORD", self.info);
        self.record.write_record([name.as_str(), "", ""])?;
        self.record.flush()?;
        let record = self.record.get_ref().clone();
        self.add_entry(&name, &record, false)?;

        let entries = narrow::<u16>(self.entries)?.to_le_bytes();
        let end = [
            b"PK\x05\x06\0\0\0\0".as_slice(),
            &entries,
            &entries,
            &narrow::<u32>(self.central_directory.len())?.to_le_bytes(),
            &narrow::<u32>(self.written_bytes)?.to_le_bytes(),
            &[0; 2],
        ];
        self.out.write_all(&self.central_directory)?;
        self.out.write_all(&end.concat())?;
        self.out.flush()
    }

    fn add_entry(&mut self, name: &str, content: &[u8], is_executable: bool) -> io::Result<()> {
        let mut encoder = DeflateEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(content)?;
        let compressed = encoder.finish()?;
        let mut crc = Crc::new();
        crc.update(content);

        // These fields are the same in the local header and in the central directory.
        let fields = [
            ENTRY_FORMAT.map(u16::to_le_bytes).as_flattened(),
            &crc.sum().to_le_bytes(),
            &narrow::<u32>(compressed.len())?.to_le_bytes(),
            &narrow::<u32>(content.len())?.to_le_bytes(),
            &narrow::<u16>(name.len())?.to_le_bytes(),
            &[0; 2],
        ]
        .concat();
        let mode: u32 = if is_executable { 0o100_755 } else { 0o100_644 };
        let central = [
            b"PK\x01\x02".as_slice(),
            &MADE_ON_UNIX.to_le_bytes(),
            &fields,
            &[0; 6],
            &(mode << 16).to_le_bytes(),
            &narrow::<u32>(self.written_bytes)?.to_le_bytes(),
            name.as_bytes(),
        ];
        self.central_directory.extend(central.concat());

        for part in [b"PK\x03\x04", &fields[..], name.as_bytes(), &compressed] {
            self.out.write_all(part)?;
            self.written_bytes += part.len();
        }
        self.entries += 1;
        Ok(())
    }
}

/// Converts a number for a field of a ZIP archive. We do not write ZIP64.
fn narrow<T: TryFrom<usize>>(number: usize) -> io::Result<T> {
    T::try_from(number).ok().ok_or_else(|| {
        io::Error::other("a wheel may have at most 65,535 files and 4 GiB; use --image instead")
    })
}
