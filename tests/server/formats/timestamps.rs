//! Moves the timestamps of a fixture, in each form that a release stores.

use std::str;
use std::time::{SystemTime, UNIX_EPOCH};

use super::Fixture;
use super::fixture::decode;

const DAY: i64 = 24 * 60 * 60;

/// Moves timestamps by `to - from` seconds. A timestamp lies between a day before `from` and 400 days after it. It
/// keeps its length, so MessagePack around it stays valid.
#[derive(Clone, Copy)]
pub(super) struct Shift {
    pub(super) from: i64,
    pub(super) to: i64,
}

impl Shift {
    pub(super) fn command(self, command: &[Vec<u8>]) -> Vec<Vec<u8>> {
        let mut moved = Vec::from_iter(command.iter().map(|argument| self.uuids(self.numbers(argument))));
        if let [name, _, field, value] = &mut moved[..]
            && name == b"HSET"
            && let Some(point) = align_history_point(field, value).or_else(|| align_task_steps(field, value))
        {
            (*field, *value) = point;
        }
        moved
    }

    fn seconds(self, seconds: i64) -> Option<i64> {
        (-DAY..400 * DAY).contains(&(seconds - self.from)).then_some(seconds - self.from + self.to)
    }

    /// Moves decimal Unix times in s, ms or µs. Entry ids and tokens are such times, too.
    fn numbers(self, bytes: &[u8]) -> Vec<u8> {
        let moved = |run: &[u8]| {
            let (seconds, fraction) =
                run.split_at_checked(10).filter(|_| matches!(run.len(), 10 | 13 | 16))?;
            let seconds = self.seconds(str::from_utf8(seconds).ok()?.parse().ok()?)?;
            Some([seconds.to_string().as_bytes(), fraction].concat())
        };
        let mut result = Vec::new();
        for run in bytes.chunk_by(|left, right| left.is_ascii_digit() == right.is_ascii_digit()) {
            // In MessagePack, the byte after 0xD9 is the length of a string, which can look like a digit.
            let is_length = result.last() == Some(&0xD9);
            let (length, run) = run.split_at(usize::from(is_length));
            result.extend_from_slice(length);
            // The random part of an id can look like a time.
            let is_random = run.len() == 10 && result.ends_with(b"-");
            result.extend_from_slice(moved(run).filter(|_| !is_random).as_deref().unwrap_or(run));
        }
        result
    }

    /// Moves the due time at the start of a delayed task's id, which is a version 8 UUID: Unix ms in hex. The id of a
    /// coalescing task goes on with `c` and the time of its dispatch in µs.
    fn uuids(self, mut bytes: Vec<u8>) -> Vec<u8> {
        let moved = |text: &[u8]| {
            let text = str::from_utf8(text).ok()?;
            let ms = i64::from_str_radix(&text.strip_suffix("-8")?.replacen('-', "", 1), 16).ok()?;
            let ms = self.seconds(ms / 1000)? * 1000 + ms % 1000;
            Some(format!("{:08x}-{:04x}-8", ms >> 16, ms & 0xffff))
        };
        let moved_dispatch = |text: &[u8]| {
            let digits = str::from_utf8(text).ok()?.strip_prefix('c')?.replacen('-', "", 1);
            let us = i64::from_str_radix(&digits, 16).ok()?;
            let us = self.seconds(us / 1_000_000)? * 1_000_000 + us % 1_000_000;
            Some(format!("c{:03x}-{:010x}", us >> 40, us & 0xff_ffff_ffff))
        };
        for at in 0..bytes.len().saturating_sub(35) {
            if [8, 13, 18, 23].iter().all(|dash| bytes[at + dash] == b'-')
                && let Some(head) = moved(&bytes[at..at + 15])
            {
                bytes[at..at + 15].copy_from_slice(head.as_bytes());
                if let Some(tail) = moved_dispatch(&bytes[at + 19..at + 34]) {
                    bytes[at + 19..at + 34].copy_from_slice(tail.as_bytes());
                }
            }
        }
        bytes
    }
}

/// A point of a queue's history starts at a whole step, and the name of its field follows from that time.
fn align_history_point(field: &[u8], value: &[u8]) -> Option<(Vec<u8>, Vec<u8>)> {
    let (ring, step, length) = match str::from_utf8(field).ok()?.split_once(':')?.0 {
        "hour" => ("hour", 60, 60),
        "day" => ("day", 600, 144),
        _ => return None,
    };
    let (start, counts) = str::from_utf8(value).ok()?.split_once(' ')?;
    let number = start.parse::<i64>().ok()? / step;
    Some((format!("{ring}:{}", number % length).into(), format!("{} {counts}", number * step).into()))
}

/// Each step of a task's history starts at a multiple of ten minutes.
fn align_task_steps(field: &[u8], value: &[u8]) -> Option<(Vec<u8>, Vec<u8>)> {
    let align = |step: &str| {
        let (start, counts) = step.split_once(' ')?;
        Some(format!("{} {counts}", start.parse::<i64>().ok()? / 600 * 600))
    };
    let has_steps = ["task:", "expired:", "replaced:"].iter().any(|it| field.starts_with(it.as_bytes()));
    let steps = str::from_utf8(value).ok().filter(|_| has_steps)?;
    Some((field.into(), steps.split(',').map(align).collect::<Option<Vec<_>>>()?.join(",").into()))
}

/// Makes the consumers in the `DUMP` of a stream idle since this Unix second. A dump has their times as Unix ms in eight
/// little-endian bytes, and ends with a CRC-64.
pub(super) fn backdate_consumers(dump: &mut [u8], since: i64) {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_secs().cast_signed();
    let (data, checksum) = dump.split_at_mut(dump.len() - 8);
    for at in 0..data.len() - 8 {
        let ms = i64::from_le_bytes(data[at..at + 8].try_into().expect("eight bytes"));
        if (since + 1..=now).contains(&(ms / 1000)) {
            data[at..at + 8].copy_from_slice(&(since * 1000).to_le_bytes());
        }
    }
    let add_bit = |crc: u64, _| (crc >> 1) ^ ((crc & 1) * 0x95ac_9329_ac4b_c9b5);
    let crc = data.iter().fold(0, |crc, byte| (0..8).fold(crc ^ u64::from(*byte), add_bit));
    checksum.copy_from_slice(&crc.to_le_bytes());
}

/// A time that the loader misses would make the other tests depend on the date.
pub(super) fn no_time_of_the_recording_is_left(fixture: Fixture) {
    let (from, commands) = fixture.read();
    let shift = Shift { from, to: from + 5000 * DAY };
    let moved = commands.iter().flat_map(|command| shift.command(command)).collect::<Vec<_>>().join(&b' ');
    // The leading digits and bytes of the times in the recording, and of those an hour later.
    for seconds in [from - 60, from, from + 3600] {
        let (ms, micros) = (seconds * 1000, seconds * 1_000_000);
        let forms = [
            (seconds / 1000).to_string().into_bytes(),
            format!("{:07x}", ms >> 20).into_bytes(),
            ms.to_be_bytes()[..5].to_vec(),
            micros.to_be_bytes()[..4].to_vec(),
            (ms as f64).to_be_bytes()[..4].to_vec(),
        ];
        for form in forms {
            let found = moved.windows(form.len()).position(|window| window == form);
            assert_eq!(
                found.map(|at| String::from_utf8_lossy(&moved[at.saturating_sub(80)..at + form.len()])),
                None
            );
        }
    }
}

#[test]
fn timestamps_of_every_form_are_moved_and_other_numbers_are_not() {
    let shift = Shift { from: 1_800_000_000, to: 2_100_000_090 };
    let check = |before: &str, after: &str| {
        let command = |line: &str| Vec::from_iter(line.split('\t').map(decode));
        assert_eq!(shift.command(&command(before)), command(after));
    };
    check(
        "%AF1800000001234-0 1800003600.5\t{a}:1799999999000001 31536000 1000000000",
        "%AF2100000091234-0 2100003690.5\t{a}:2100000089000001 31536000 1000000000",
    );
    check("%D911800000001234-1821739105", "%D912100000091234-1821739105");
    // Only version 8 has a time.
    check(
        "%D9$01a3185c-5007-8253-bbea-5b40e4173caf 01a3185c-5007-4253-bbea-5b40e4173caf",
        "%D9$01e8f1c2-6797-8253-bbea-5b40e4173caf 01a3185c-5007-4253-bbea-5b40e4173caf",
    );
    check("01a3185c-5007-8253-c665-1728988005af", "01e8f1c2-6797-8253-c775-f05f648a85af");
    check("HSET\thistory\thour:0\t1800000000 5 1", "HSET\thistory\thour:21\t2100000060 5 1");
    check("HSET\thistory\tday:48\t1800000000 5 1 9", "HSET\thistory\tday:80\t2100000000 5 1 9");
    check(
        "HSET\thistory\ttask:mail\t1800000000 5 1800000007,1799999400 2 0",
        "HSET\thistory\ttask:mail\t2100000000 5 2100000097,2099999400 2 0",
    );
}
