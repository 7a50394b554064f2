//! A file to which processes append what they do, one entry per line, while the test reads it.
//!
//! Each entry is a single write, so the order of the lines is the order of the events. But a kill can cut a write
//! short, and the next entry then follows on the same line. So an entry begins with a carriage return, and the reader
//! skips whatever precedes that. Any other line that it cannot parse fails the test.

use std::fmt::Debug;
use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::marker::PhantomData;
use std::mem;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use tempfile::{NamedTempFile, TempPath};

use super::{CAP, eventually};

/// The test's end of the file.
pub struct Journal<T> {
    writer: JournalWriter<T>,
    reader: BufReader<File>,
    parse: fn(&str) -> T,
    /// The beginning of a line whose end has not been written yet.
    line: Vec<u8>,
    entries: Vec<T>,
    _temporary: Option<TempPath>,
}

/// Appends entries as JSON. Pass it to a child as one of its arguments.
pub struct JournalWriter<T> {
    path: PathBuf,
    file: Arc<File>,
    entry: PhantomData<fn(T)>,
}

impl<T: Serialize + DeserializeOwned> Journal<T> {
    /// A journal in a temporary file.
    pub fn new() -> Self {
        Self::temporary(parse_json)
    }

    /// A journal in a file that outlasts it.
    pub fn open(path: &Path) -> Self {
        Self::at(path, parse_json)
    }

    pub fn writer(&self) -> JournalWriter<T> {
        self.writer.clone()
    }

    pub fn write(&self, entry: T) {
        self.writer.write(entry);
    }
}

impl Journal<String> {
    /// A journal of plain lines, for programs without a [`JournalWriter`], such as shell scripts.
    pub fn of_text() -> Self {
        Self::temporary(str::to_owned)
    }
}

impl<T> Journal<T> {
    pub fn path(&self) -> &Path {
        &self.writer.path
    }

    /// The file, for use as a child's standard output or standard error.
    pub fn file(&self) -> File {
        self.writer.file.try_clone().expect("a file can be shared")
    }

    /// All entries so far, except those that were taken.
    pub fn entries(&mut self) -> &[T] {
        while self.reader.read_until(b'\n', &mut self.line).expect("the journal is readable") > 0 {
            if let Some(line) = self.line.strip_suffix(b"\n") {
                let start = line.iter().rposition(|byte| *byte == b'\r').map_or(0, |at| at + 1);
                self.entries.push((self.parse)(&String::from_utf8_lossy(&line[start..])));
                self.line.clear();
            }
        }
        &self.entries
    }

    /// Removes and returns all entries so far.
    pub fn take(&mut self) -> Vec<T> {
        self.entries();
        mem::take(&mut self.entries)
    }

    /// Waits until an entry matches, and returns the newest one that does. Panics after [`CAP`].
    #[track_caller]
    pub fn wait_for(&mut self, matches: impl Fn(&T) -> bool) -> T
    where
        T: Clone + Debug,
    {
        eventually(CAP, || {
            let entries = self.entries();
            entries.iter().rfind(|entry| matches(entry)).cloned().ok_or_else(|| entries.last().cloned())
        })
    }

    fn temporary(parse: fn(&str) -> T) -> Self {
        let path = NamedTempFile::new().expect("a temporary file").into_temp_path();
        let journal = Self::at(&path, parse);
        Self { _temporary: Some(path), ..journal }
    }

    fn at(path: &Path, parse: fn(&str) -> T) -> Self {
        let writer = JournalWriter::open(path);
        let reader = BufReader::new(File::open(path).expect("the journal is readable"));
        Self { writer, reader, parse, line: Vec::new(), entries: Vec::new(), _temporary: None }
    }
}

impl<T> JournalWriter<T> {
    /// The file must exist.
    pub fn open(path: &Path) -> Self {
        let file = File::options().append(true).open(path).expect("the journal exists");
        Self { path: path.to_owned(), file: Arc::new(file), entry: PhantomData }
    }

    pub fn write(&self, entry: T)
    where
        T: Serialize,
    {
        let line = format!("\r{}\n", serde_json::to_string(&entry).expect("an entry is JSON"));
        (&*self.file).write_all(line.as_bytes()).expect("the journal is writable");
    }
}

impl<T> Clone for JournalWriter<T> {
    fn clone(&self) -> Self {
        Self { path: self.path.clone(), file: Arc::clone(&self.file), entry: PhantomData }
    }
}

impl<T> Serialize for JournalWriter<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.path.serialize(serializer)
    }
}

impl<'de, T> Deserialize<'de> for JournalWriter<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        PathBuf::deserialize(deserializer).map(|path| Self::open(&path))
    }
}

fn parse_json<T: DeserializeOwned>(line: &str) -> T {
    serde_json::from_str(line).unwrap_or_else(|error| panic!("invalid journal entry {line:?}: {error}"))
}
