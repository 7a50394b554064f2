//! A connection to SQLite through the `sqlite3` program, which keeps SQLite out of the build.

use std::io::{BufRead, BufReader, Lines, Write};
use std::path::Path;
use std::process::{ChildStdout, Command, Stdio};

use harness::{CAP, Process};

const END: &str = "end of reply";

pub(super) struct Database {
    process: Process,
    output: Lines<BufReader<ChildStdout>>,
}

impl Database {
    pub(super) fn open(file: &Path) -> Self {
        let mut command = Command::new("sqlite3");
        command.args(["-batch", "-bail", "-init", "/dev/null"]).arg(file);
        let mut process = Process::spawn(command.stdin(Stdio::piped()).stdout(Stdio::piped()));
        let mut database = Self { output: BufReader::new(process.take_stdout()).lines(), process };
        // A commit survives a killed process without a sync.
        database.query(&format!("PRAGMA busy_timeout = {}; PRAGMA synchronous = OFF", CAP.as_millis()));
        database
    }

    /// Runs the statements, and returns their rows with `|` between the columns. Panics if one fails.
    pub(super) fn query(&mut self, sql: &str) -> Vec<String> {
        let input = format!("{sql};\n.print {END}\n");
        self.process.stdin().write_all(input.as_bytes()).expect("sqlite3 runs");
        let mut rows = Vec::new();
        loop {
            match self.output.next() {
                Some(Ok(row)) if row == END => return rows,
                Some(Ok(row)) => rows.push(row),
                _ => panic!("sqlite3 has ended at: {sql}"),
            }
        }
    }

    /// Like [`query`](Self::query), for rows of one number.
    pub(super) fn numbers(&mut self, sql: &str) -> Vec<u32> {
        self.query(sql).iter().map(|row| row.parse().expect("a number")).collect()
    }
}
