//! The journal that child processes write.

use std::io::Write;
use std::{fs, thread};

use harness::Journal;

use crate::harness::panic_of;

/// Has a character of two bytes, and the two characters that delimit an entry.
const TEXT: &str = "grüße\r\n";

/// The bytes that a writer appends for [`TEXT`].
fn encoded() -> Vec<u8> {
    let journal = Journal::new();
    journal.write(TEXT.to_owned());
    fs::read(journal.path()).expect("the journal is readable")
}

fn append<T>(journal: &Journal<T>, bytes: &[u8]) {
    journal.file().write_all(bytes).expect("the journal is writable");
}

#[test]
fn an_entry_appears_with_its_last_byte() {
    let mut journal = Journal::<String>::new();
    for byte in encoded() {
        assert!(journal.entries().is_empty());
        append(&journal, &[byte]);
    }
    assert_eq!(journal.entries(), [TEXT]);
}

#[test]
fn a_write_that_is_cut_at_any_byte_loses_no_other_entry() {
    let bytes = encoded();
    let mut journal = Journal::new();
    for length in 0..bytes.len() {
        journal.write("before".to_owned());
        // Two processes are killed in a row.
        append(&journal, &bytes[..length].repeat(2));
        journal.write("after".to_owned());
        assert_eq!(journal.take(), ["before", "after"], "cut after {length} bytes");
    }
}

#[test]
fn a_complete_line_that_is_no_entry_fails_the_test() {
    let mut journal = Journal::<u32>::new();
    append(&journal, b"a thread panicked\n");
    let message = panic_of(|| journal.take());
    assert!(message.contains("a thread panicked"), "{message}");
}

#[test]
fn entries_of_simultaneous_writers_stay_whole_and_in_order() {
    let mut journal = Journal::<(u8, u32)>::new();
    thread::scope(|scope| {
        for author in 0..4 {
            let writer = journal.writer();
            scope.spawn(move || (0..1000).for_each(|number| writer.write((author, number))));
        }
    });
    for author in 0..4 {
        let entries = journal.entries().iter().filter(|(by, _)| *by == author);
        assert!(entries.map(|(_, number)| *number).eq(0..1000), "writer {author}");
    }
}

#[test]
fn a_wait_returns_the_newest_matching_entry() {
    let mut journal = Journal::<u32>::new();
    (1..=5).for_each(|number| journal.write(number));
    assert_eq!(journal.wait_for(|number| number.is_multiple_of(2)), 4);
}
