//! Writes the recovered backup to its file, one page or snapshot at a time.

use std::fs::File;
use std::io::{self, Write};
use wire::backup::{Head, Section, Writer};

/// A backup file that is being written.
pub(super) struct BackupOutput<'a> {
    file: &'a mut File,
    encoder: Writer,
    /// The bytes that are encoded, but not yet in the file.
    unwritten: Vec<u8>,
}

impl BackupOutput<'_> {
    /// Starts a backup in the format `version`.
    pub(super) fn begin<'a>(file: &'a mut File, head: &Head, version: u32) -> BackupOutput<'a> {
        let mut unwritten = Vec::new();
        let encoder = Writer::begin_version(head, version, &mut unwritten);
        BackupOutput { file, encoder, unwritten }
    }

    pub(super) fn begin_section(&mut self, section: &Section) {
        self.encoder.section(section, &mut self.unwritten);
    }

    pub(super) fn write_page(&mut self, page: &[u8]) -> io::Result<()> {
        self.encoder.bytes(page, &mut self.unwritten);
        self.flush()
    }

    /// Ends the current section with its group's snapshot.
    pub(super) fn end_section(&mut self, snapshot: &[u8]) -> io::Result<()> {
        self.encoder.bytes(snapshot, &mut self.unwritten);
        self.encoder.end_section(&mut self.unwritten);
        self.flush()
    }

    /// Writes the trailer, and returns the size of the file in bytes.
    pub(super) fn finish(mut self) -> io::Result<u64> {
        let bytes_before_trailer = self.encoder.at();
        self.encoder.finish(&mut self.unwritten);
        self.file.write_all(&self.unwritten)?;
        Ok(bytes_before_trailer + self.unwritten.len() as u64)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.write_all(&std::mem::take(&mut self.unwritten))
    }
}
