//! Reading a crontab(5) file. No message quotes a command or a variable's value, which can hold passwords.

mod line_ends;
#[cfg(test)]
mod tests;
mod times;
mod variables;

use std::collections::HashMap;
use std::env;
use std::fs::{self, File};
use std::io::Read;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use self::line_ends::with_line_feeds;
use self::times::{difference_from_debian, split_schedule};
use self::variables::Variables;
use super::shell::is_known_shell;
use super::syntax::{
    ends_in_background, ends_in_escape, in_foreground, mask_quoted, starts_a_word, without_comment,
};
use crate::cli::args::CronOptions;
use crate::cli::args::local_zone::LocalZone;
use crate::cli::args::schedule::zone_warning;
use crate::cli::args::values::{duration, retries, retry_delay, timeout};
use crate::cli::output::{CliError, report, usage};
use crate::cli::process::{is_program, short_digest};
use crate::cli::start_directory;
use crate::cli::text::as_utf8;
use crate::jobs::crontab::absences::Completeness;
use crate::jobs::planner::Timetable;
use crate::schedule::{Missed, Schedule};

/// The variable that names the jobs' directory without changing their `HOME`.
pub(super) const DIRECTORY: &str = "TASKRUNNER_DIRECTORY";

const MAX_BYTES: u64 = 4 << 20;
const MAX_LINE_BYTES: usize = 64 << 10;
const MAX_JOBS: usize = 10_000;
const NOT_UTF_8: &str = "this line is not UTF-8; save the file in that encoding";
const OPTIONS: &str = "name, timeout, retries, retry-delay, missed and max-late";
/// The words that a shell does not look for in the `PATH`.
const BUILTINS: &str = ". : [ case cd command echo eval exec exit export false for if kill printf read set source test trap true \
    ulimit umask unset until wait while";

pub(super) struct Crontab {
    pub(super) jobs: Vec<CronJob>,
    /// By this machine's clock.
    pub(super) changed_at: Option<SystemTime>,
    pub(super) completeness: Completeness,
    /// Whether a warning says that some runs will fail.
    pub(super) will_fail: bool,
    /// Each with its line.
    warnings: Vec<(usize, String)>,
}

#[derive(Clone)]
pub(super) struct CronJob {
    pub(super) name: String,
    pub(super) line: usize,
    pub(super) command: String,
    /// What follows the first `%`.
    pub(super) input: String,
    /// Those of the whole file. The job has the ones above its line.
    variables: Arc<Variables>,
    pub(super) zone: String,
    pub(super) timetable: Timetable,
    pub(super) timeout: Option<Duration>,
    /// A warning that its first word is no program, unless its shell knows better.
    pub(super) not_found: Option<String>,
}

/// What a file needs from its surroundings.
pub(super) struct Setting<'a> {
    pub(super) zone: &'a str,
    pub(super) notifies: bool,
    /// The contents of `/etc/passwd`.
    pub(super) users: &'a str,
    /// The `LOGNAME` that jobs inherit.
    pub(super) login: &'a str,
}

impl CronJob {
    /// The program and the arguments that run it. The line comes last, where the keeper may add to it.
    pub(super) fn words(&self) -> Vec<String> {
        let line = in_foreground(&self.command);
        let enter = self.directory().map(|(variable, _)| format!(r#"cd -- "${variable}" && exec "$@""#));
        let wrapper = enter.iter().flat_map(|script| ["/bin/sh", "-c", script, "sh"]);
        wrapper.chain([self.shell(), "-c", line]).map(str::to_owned).collect()
    }

    /// The variable that names the job's directory, and its value. `None` if it stays in the directory of this process.
    pub(super) fn directory(&self) -> Option<(&'static str, &str)> {
        self.variables.directory(self.line).filter(|(_, path)| *path != ".")
    }

    pub(super) fn names_directory(&self) -> bool {
        self.variables.directory(self.line).is_some()
    }

    /// Whether the line ends with a command in the background, in a shell that can report its result.
    pub(super) fn detaches_last_command(&self) -> bool {
        ends_in_background(&self.command) && is_known_shell(self.shell())
    }

    /// What an unnamed job is known by.
    pub(super) fn text(&self) -> String {
        format!("{}\n{}", self.command, self.input)
    }

    /// Tells two definitions apart.
    pub(super) fn digest(&self, with_command: bool) -> String {
        let Timetable { schedule, missed, max_late, retries, retry_delay } = &self.timetable;
        let limits = [self.timeout, *max_late, Some(*retry_delay)]
            .map(|it| it.unwrap_or(Duration::MAX).as_millis().to_string());
        let mut text = format!(
            "{} {} {} {retries} {}\n",
            self.name,
            schedule.timing(),
            missed.as_str(),
            limits.join(" ")
        );
        if with_command {
            for (name, value) in self.env() {
                text.extend([name, "=", value, "\n"]);
            }
            text += &self.text();
        }
        short_digest(text.as_bytes())
    }

    pub(super) fn shell(&self) -> &str {
        self.variable("SHELL").unwrap_or("/bin/sh")
    }

    /// The variables that the file sets for this job, sorted by name.
    pub(super) fn env(&self) -> impl Iterator<Item = (&str, &str)> {
        self.variables.all(self.line)
    }

    /// The `PATH` that the file sets for this job.
    pub(super) fn path(&self) -> Option<&str> {
        self.variables.get("PATH", self.line)
    }

    /// That `PATH` as its shell searches it.
    pub(super) fn search_path(&self) -> Option<String> {
        self.variables.search_path(self.line)
    }

    pub(super) fn variable(&self, name: &str) -> Option<&str> {
        self.variables.get(name, self.line).filter(|value| !value.is_empty())
    }
}

impl Crontab {
    /// Parses the file, and prints the warnings that need no shell.
    pub(super) fn load(bytes: &[u8], options: &CronOptions) -> Result<Self, CliError> {
        let path = options.file.display();
        let zone = options.zone.as_deref().unwrap_or("UTC");
        check_zone(zone).map_err(|error| usage(format!("--zone: {error}")))?;
        let crontab = Self::parse_here(bytes, zone, options.notify.is_some())
            .map_err(|(line, error)| usage(format!("{path}:{line}: {error}")))?;
        crontab.warnings.iter().for_each(|(line, warning)| report(&format!("{path}:{line}: {warning}")));
        // The advice for a missing zone leads to UTC or to a machine's zone, so neither UTC nor a running machine gets this.
        let local_zone = LocalZone::find();
        let is_moved = |job: &&CronJob| {
            job.variable("CRON_TZ")
                .is_some_and(|zone| zone != "UTC" && local_zone.moves(&job.timetable.schedule))
        };
        if options.check
            && let Some(CronJob { line, zone, .. }) = crontab.jobs.iter().find(is_moved)
        {
            report(&format!(
                "{path}:{line}: CRON_TZ puts this job in {zone}, as under cronie, but Debian's cron ignores it, and uses \
                 the machine's zone"
            ));
        }
        if crontab.jobs.is_empty() {
            report(&format!(
                "{path} has no jobs, so loading it removes all of the group's jobs and their problems"
            ));
        }
        Ok(crontab)
    }

    /// The jobs of a valid file, without any warning.
    pub(super) fn jobs_in(bytes: &[u8]) -> Option<Vec<CronJob>> {
        Some(Self::parse_here(bytes, "UTC", false).ok()?.jobs)
    }

    fn parse_here(bytes: &[u8], zone: &str, notifies: bool) -> Result<Self, (usize, String)> {
        let users = fs::read_to_string("/etc/passwd").unwrap_or_default();
        let login = env::var("LOGNAME").unwrap_or_default();
        Self::parse(bytes, &Setting { zone, notifies, users: &users, login: &login })
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.jobs.iter().map(|job| &*job.name)
    }

    /// Takes the result of [`read_file`]. The error has its line.
    pub(super) fn parse(bytes: &[u8], setting: &Setting<'_>) -> Result<Self, (usize, String)> {
        let mut parser = Parser {
            setting,
            variables: Variables::default(),
            options: None,
            crontab: Self {
                jobs: Vec::new(),
                changed_at: None,
                completeness: Completeness::Certain,
                will_fail: false,
                warnings: Vec::new(),
            },
        };
        for (number, line) in (1..).zip(bytes.split(|byte| *byte == b'\n')) {
            let ends_in_space = line.last().is_some_and(u8::is_ascii_whitespace);
            let line = line.trim_ascii();
            // Otherwise a job that is commented out would leave its name to the next one.
            if parser.options.is_some()
                && (line.is_empty() || line.starts_with(b"#") && options_in(line).is_none())
            {
                break;
            }
            parser.line(number, line).map_err(|error| (number, with_invisible_character(error, line)))?;

            let job = parser.crontab.jobs.last().filter(|job| job.line == number);
            if ends_in_space && job.is_some_and(|job| job.input.is_empty() && ends_in_escape(&job.command)) {
                let advice = "under cron, the last backslash escapes a space that ends this line; put that space in \
                              quotes, or remove it to keep the backslash";
                return Err((number, advice.to_owned()));
            }
        }
        match parser.options {
            Some((line, _)) => Err((
                line,
                "no job follows these options; put them right above it, or comment them out with a second #"
                    .to_owned(),
            )),
            None => parser.crontab.with_variables(parser.variables).with_names(),
        }
    }

    fn with_variables(mut self, variables: Variables) -> Self {
        let variables = Arc::new(variables);
        for job in &mut self.jobs {
            job.variables = Arc::clone(&variables);
        }
        self
    }

    /// A job without a name is named after its command, so that it keeps its history if its line or its time changes.
    fn with_names(mut self) -> Result<Self, (usize, String)> {
        let mut counts = HashMap::<String, usize>::new();
        self.jobs
            .iter()
            .filter(|job| job.name.is_empty())
            .for_each(|job| *counts.entry(job.text()).or_default() += 1);
        let mut lines = HashMap::new();
        for job in &mut self.jobs {
            let is_generated = job.name.is_empty();
            if is_generated {
                let timing = if counts[&job.text()] > 1 { job.timetable.schedule.timing() } else { "" };
                job.name = format!(
                    "{}-{}",
                    program_name(&job.command),
                    short_digest((job.text() + timing).as_bytes())
                );
            }
            if let Some((first, is_first_generated)) =
                lines.insert(job.name.clone(), (job.line, is_generated))
            {
                let mut problem = format!("the job on line {first} is also called {}", job.name);
                if is_generated && is_first_generated {
                    problem += ", because the names that were generated from their commands collide";
                }
                let advice = "give one of them a name of its own, with \"# taskrunner: name=NAME\" above it";
                return Err((job.line, format!("{problem}; {advice}")));
            }
        }
        Ok(self)
    }
}

pub(super) fn read_file(file: &Path) -> Result<Vec<u8>, String> {
    let (path, mut bytes) = (file.display(), Vec::new());
    let read = File::open(start_directory::resolve(file))
        .and_then(|file| as_utf8(file).take(MAX_BYTES + 1).read_to_end(&mut bytes));
    if read.map_err(|error| format!("cannot read {path}: {error}"))? as u64 > MAX_BYTES {
        return Err(format!("{path} is larger than {} MiB, so it is not a crontab", MAX_BYTES >> 20));
    }
    Ok(with_line_feeds(&bytes))
}

struct Parser<'a> {
    setting: &'a Setting<'a>,
    /// The jobs get them when the whole file has been read.
    variables: Variables,
    /// The options of the next job, and their first line.
    options: Option<(usize, JobOptions)>,
    crontab: Crontab,
}

#[derive(Default)]
struct JobOptions {
    name: String,
    timeout: Option<Duration>,
    retries: u32,
    retry_delay: Option<Duration>,
    missed: Missed,
    max_late: Option<Duration>,
}

impl Parser<'_> {
    fn line(&mut self, number: usize, line: &[u8]) -> Result<(), String> {
        if line.contains(&0) {
            return Err("this is not a line of a crontab; save the file as UTF-8 text".to_owned());
        }
        if line.len() > MAX_LINE_BYTES {
            return Err(format!(
                "this line is longer than {} KiB; move its command or value into a script",
                MAX_LINE_BYTES >> 10
            ));
        }
        if line.starts_with(b"#") {
            let Some(options) = options_in(line) else { return Ok(()) };
            let (_, known) = self.options.get_or_insert_with(|| (number, JobOptions::default()));
            for option in options.split_whitespace() {
                known.set(option)?;
            }
            return Ok(());
        }
        let text = String::from_utf8_lossy(line);
        let is_utf8 = text.as_bytes() == line;
        match &*text {
            "" => Ok(()),
            line if line.starts_with(|first: char| first.is_ascii_digit() || "*@~-".contains(first)) => {
                // In cronie, a dash keeps the job out of the system's log.
                let job = self.job(number, line.strip_prefix('-').unwrap_or(line).trim_start())?;
                // The shell ignores a comment, so that can have any encoding.
                let used = [without_comment(&job.command), &job.input];
                if !is_utf8 && used.iter().any(|text| text.contains(char::REPLACEMENT_CHARACTER)) {
                    return Err(NOT_UTF_8.to_owned());
                }
                self.crontab.jobs.push(job);
                Ok(())
            }
            _ if !is_utf8 => Err(NOT_UTF_8.to_owned()),
            line => self.variable(number, line),
        }
    }

    fn variable(&mut self, number: usize, line: &str) -> Result<(), String> {
        let parts = line.split_once('=').map(|(name, value)| (unquote(name), unquote(value)));
        let (name, value) =
            parts.filter(|(name, _)| !name.is_empty() && !name.contains(char::is_whitespace)).ok_or(
                "this is neither a job nor a variable; write five time fields and a command, or NAME=VALUE",
            )?;
        let mut warn = |text: &str| self.crontab.warnings.push((number, text.to_owned()));
        match name {
            // Cron does not let a crontab change it.
            "LOGNAME" if value != self.setting.login => return Ok(()),
            _ if value.is_empty() => {}
            "HOME" | DIRECTORY if !start_directory::resolve(value).is_dir() => {
                warn(&format!("{name} is not a directory on this machine, so the jobs below will fail"));
                self.crontab.will_fail = true;
            }
            "PATH" if value.contains('$') => {
                warn("as in cron, variables in PATH are not expanded; write out every directory");
            }
            "RANDOM_DELAY" => warn("RANDOM_DELAY delays no job here; give the jobs different minutes"),
            "CRON_TZ" => check_zone(value).map_err(|error| format!("CRON_TZ: {error}"))?,
            "MAILTO" if !self.setting.notifies => {
                warn(
                    r#"MAILTO sends no mail here; for a mail after each failure, use --notify 'mail -s "$TASKRUNNER_GROUP" "$MAILTO"'"#,
                );
            }
            "TZ" if self.variables.get("CRON_TZ", number).is_none() => {
                warn("TZ does not change when jobs run; set CRON_TZ for that");
            }
            "SHELL" if !is_program(value.as_ref(), None) => {
                warn("SHELL is not an executable file on this machine, so the jobs below will fail");
                self.crontab.will_fail = true;
            }
            _ if value.ends_with([' ', '\t']) => {
                warn("this value keeps its last spaces, as under cronie, but Debian's cron removes them");
            }
            _ if mask_quoted(line).contains(" # ") => {
                warn("as in cron, this comment is part of the value; put it on its own line");
            }
            _ => {}
        }
        self.variables.assign(number, name, value);
        Ok(())
    }

    fn job(&mut self, number: usize, line: &str) -> Result<CronJob, String> {
        let zone = self.variables.get("CRON_TZ", number).filter(|zone| !zone.is_empty());
        let zone = zone.unwrap_or(self.setting.zone).to_owned();
        let (schedule, rest) = split_schedule(line, &zone)?;
        let warning: Option<String> = schedule.validate(SystemTime::now()).ok().flatten();
        self.crontab
            .warnings
            .extend(warning.or_else(|| zone_warning(&schedule, &zone)).map(|warning| (number, warning)));
        self.crontab
            .warnings
            .extend(difference_from_debian(line).map(|warning| (number, warning.to_owned())));
        // In cronie, -n sends mail only after a failure, as --notify does anyway.
        let rest =
            rest.strip_prefix("-n").filter(|it| it.starts_with([' ', '\t'])).map_or(rest, str::trim_start);
        let (command, input) = split_input(rest);
        // The input always ends with a line break, which is no `%` if the line ends with the backslashes.
        if input.matches("\\\\\n").count() > usize::from(rest.ends_with(r"\\")) {
            return Err(r"in a job's input, cron reads \\% as \%, and not as two backslashes and a line break; put the input that you mean into a file, and read it with <".to_owned());
        }
        let not_found = self.check_command(number, &command)?;
        if self.crontab.jobs.len() >= MAX_JOBS {
            return Err(format!("a crontab can have {MAX_JOBS} jobs; split it among several groups"));
        }
        let JobOptions { name, timeout, retries, retry_delay, missed, max_late } =
            self.options.take().unwrap_or_default().1;
        let retry_delay = retry_delay.unwrap_or(Duration::from_secs(60));
        let timetable = Timetable { schedule, missed, max_late, retries, retry_delay };
        Ok(CronJob {
            name,
            line: number,
            command,
            input,
            variables: Arc::default(),
            zone,
            timetable,
            timeout,
            not_found,
        })
    }

    /// Returns a warning if the first word is no program.
    fn check_command(&self, number: usize, command: &str) -> Result<Option<String>, String> {
        let mut words = command.split_whitespace();
        let first = words.next().ok_or("the command is empty; write \\% for a percent sign")?;
        if first.starts_with('*') {
            return Err("a job has five time fields, not six; for seconds, write @every 30s".to_owned());
        }
        let is_plain = first.chars().all(|it| it.is_ascii_alphanumeric() || "/._-+".contains(it));
        let directory =
            self.variables.directory(number).filter(|_| first.contains('/')).map_or("", |(_, path)| path);
        let path = self.variables.search_path(number);
        let is_found = BUILTINS.split(' ').any(|it| it == first)
            || is_program(Path::new(directory).join(first).as_ref(), path.as_ref().map(AsRef::as_ref));
        // No command starts with an option, a redirection or an address, as the arguments of `mail` do.
        let may_be_user = !is_found
            && !first.contains('/')
            && words.next().is_some_and(|next| !next.starts_with(['-', '<', '>']) && !next.contains('@'));
        let is_user =
            first == "root" || self.setting.users.lines().any(|user| user.split(':').next() == Some(first));
        if is_user && may_be_user {
            return Err(format!(
                "{first} is a user, as in /etc/cron.d; remove that column, and run taskrunner as that user, or start the \
                 command with `runuser -u {first} --`; if it is a program, install it or give its path"
            ));
        }
        Ok((is_plain && !is_found).then(|| {
            let warning =
                "the command's first word is not an executable file on this machine, so its runs will fail";
            let advice =
                "; if it is a user, as in /etc/cron.d, remove that column, and run taskrunner as that user";
            if !first.contains('/') && path.is_some_and(|path| path.split(':').any(|it| it.starts_with('~')))
            {
                return format!(
                    "{warning}; this shell does not expand ~ in PATH, so write out every directory"
                );
            }
            [warning, if may_be_user { advice } else { "" }].concat()
        }))
    }
}

impl JobOptions {
    fn set(&mut self, option: &str) -> Result<(), String> {
        let (name, value) = option
            .split_once('=')
            .ok_or_else(|| format!("write each option as NAME=VALUE; there are {OPTIONS}"))?;
        let set = match name {
            "name" if (1..=100).contains(&value.len()) && value.chars().all(is_name_char) => {
                value.clone_into(&mut self.name);
                Ok(())
            }
            "name" => Err("use 1 to 100 letters, digits, dots, dashes and underscores".to_owned()),
            "timeout" => timeout(value).map(|it| self.timeout = Some(it)),
            "retries" => retries(value).map(|it| self.retries = it),
            "retry-delay" => retry_delay(value).map(|it| self.retry_delay = Some(it)),
            "max-late" => duration(value).map(|it| self.max_late = Some(it)),
            "missed" => [Missed::Once, Missed::Skip, Missed::All]
                .into_iter()
                .find(|it| it.as_str() == value)
                .map(|it| self.missed = it)
                .ok_or_else(|| "use once, skip or all".to_owned()),
            _ => return Err(format!("there is no option {name:?}; there are {OPTIONS}")),
        };
        set.map_err(|error| format!("invalid {name}: {error}"))
    }
}

/// A line that was copied from a web page can look right, so its error names the first character that an editor does not show.
fn with_invisible_character(error: String, line: &[u8]) -> String {
    let found = str::from_utf8(line).unwrap_or_default().chars().find_map(|character| {
        let name = match character {
            '\u{a0}' | '\u{2007}' | '\u{202f}' => "a no-break space",
            '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}' => "an invisible character",
            _ if character.is_whitespace() && !character.is_ascii() => "an unusual space",
            _ => return None,
        };
        Some(format!(
            "; this line has {name} (U+{:04X}), so type it again with plain spaces",
            u32::from(character)
        ))
    });
    error + &found.unwrap_or_default()
}

/// What follows `# taskrunner:` in a comment, also without the colon if that has an option.
pub(super) fn options_in(line: &[u8]) -> Option<String> {
    let comment = String::from_utf8_lossy(line.strip_prefix(b"#")?);
    let (word, rest) = comment.trim_start().split_at_checked("taskrunner".len())?;
    let has_option = rest.starts_with(' ') && rest.split_whitespace().all(|it| it.contains('='));
    let options = rest.strip_prefix(':').or(has_option.then_some(rest))?;
    word.eq_ignore_ascii_case("taskrunner").then(|| options.to_owned())
}

fn is_name_char(char: char) -> bool {
    char.is_ascii_alphanumeric() || "._-".contains(char)
}

/// The file name of the first program that a command runs, as far as a look at its words tells.
fn program_name(command: &str) -> String {
    let is_preamble = |part: &&str| {
        matches!(part.split_whitespace().next(), None | Some("cd" | "test" | "[" | "export" | "."))
    };
    let part = command.split(['&', ';', '|']).find(|part| !is_preamble(part)).unwrap_or_default();
    // The value of a variable may be a password, and may have spaces.
    let word = part
        .split_whitespace()
        .find(|word| !word.contains('='))
        .filter(|_| !part.contains("='") && !part.contains("=\""));
    let name = word
        .filter(|word| starts_a_word(command, command.substr_range(word).map_or(0, |range| range.start)))
        .and_then(|word| word.rsplit('/').next())
        .filter(|name| !name.is_empty() && name.chars().all(is_name_char));
    name.unwrap_or("job").chars().take(30).collect()
}

/// The first `%` ends the command, and the others are the line breaks of its input. `\%` is a percent sign.
fn split_input(text: &str) -> (String, String) {
    let (mut parts, mut chars) = (vec![String::new()], text.chars().peekable());
    while let Some(char) = chars.next() {
        let part = parts.last_mut().expect("it is never empty");
        match (char, chars.peek()) {
            ('\\', Some('%')) => part.extend(chars.next()),
            ('\\', Some('\\')) => part.extend([char].into_iter().chain(chars.next())),
            ('%', _) => parts.push(String::new()),
            _ => part.push(char),
        }
    }
    let (command, mut input) = (parts.remove(0), parts.join("\n"));
    if !input.is_empty() && !input.ends_with('\n') {
        input.push('\n');
    }
    (command, input)
}

fn unquote(text: &str) -> &str {
    let text = text.trim();
    ['"', '\''].into_iter().find_map(|quote| text.strip_prefix(quote)?.strip_suffix(quote)).unwrap_or(text)
}

fn check_zone(zone: &str) -> Result<(), String> {
    Schedule::cron("* * * * *", zone).validate(SystemTime::now()).map(drop)
}
