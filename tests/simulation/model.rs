//! Compares the model of the scripts with the real ones: the same random commands must have the same answers.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant as Timer};

use servers::{Admin, Reply, Server, wait_until};

use super::chance::Seed;
use super::plan::{Nanos, nanos};
use super::server::{Ask, GoAsk, Server as Model, ServerAge};
use super::{number, seed};
use crate::base::Instant;
use crate::election::model::{
    Action, Answer, Checkpoint, CountedReplicas, DataSetId, FollowUpScript, Group, HIGHEST_FLOOR, InstanceId,
    JobAnswer, JobScript, LeaseOperation, LeaseScript, Progress, Rank, Strictness,
};
use crate::election::rules::succession::SHORT_TERM;
use crate::election::store::sealed::Open;
use crate::election::store::standbys::{StandbyEntry, slot_fields};
use crate::election::store::strict;
use crate::election::store::{GroupKeys, Lease, PLANTED_BUG, RedisStore, Session, StoredTerm};
use crate::redis::{CallError, Deadline, ErrorClass, Losses, ServerId};

/// By how much the server's clock is set back.
const SET_BACK: Duration = Duration::from_secs(7200);
/// Far longer than a sequence of commands, so that no lease expires by chance.
const TTL: Duration = Duration::from_secs(3600);
/// Shorter than any lease, so that a standby's lifetime does not depend on the real clock.
const WAIT: Duration = Duration::from_millis(10);
/// Some time passes between a real command and the modelled one.
const TOLERANCE: Duration = Duration::from_secs(20);
/// Longer than any operation on a busy machine.
const BUDGET: Duration = Duration::from_secs(20);

/// With such a short ttl, the session waits for replicas for one millisecond, and then releases what it has won.
const SHORT: Duration = Duration::from_millis(8);

/// In whose name an operation is sent, and with which settings.
#[derive(Clone, Copy)]
struct Manner<'a> {
    id: &'a InstanceId,
    ttl: Duration,
    strict: Option<Strictness>,
    /// The reason for a release or a failure.
    ending: &'static str,
}

/// One group on a real server, and its model.
struct Pair<'a> {
    admin: &'a mut Admin,
    session: Box<dyn Session>,
    group: Group,
    model: Model,
    /// The time of both clocks, which only the test moves.
    now: Nanos,
    /// What the next operation carries.
    progress: Progress,
    calls: u64,
}

/// Makes the scripts read the time and the claim from a key, so that they are the same on both sides.
const TEST_CLOCK: &str = "local real = redis
    local function call(name, ...)
      if name == 'TIME' then return {0, real.call('HGET', 'clock', 'micros')} end
      return real.call(name, ...)
    end
    local function try(name, ...)
      if name == 'TIME' then return call(name) end
      return real.pcall(name, ...)
    end
    if (ARGV[#ARGV] or ''):find('^%x+:%x*:%d+ ') then ARGV[#ARGV] = real.call('HGET', 'clock', 'claim') end
    local redis = {call = call, pcall = try, error_reply = real.error_reply, sha1hex = real.sha1hex}
    ";

impl<'a> Pair<'a> {
    fn new(server: &Server, admin: &'a mut Admin, name: &str) -> Self {
        let store = RedisStore::open(&server.plain_url()).expect("a good URL");
        let session = store.open().expect("the system has descriptors left");
        let mut model = Model::new();
        let info = admin.command(&["INFO", "replication"]);
        let lineage = info.text().lines().find_map(|line| line.strip_prefix("master_replid:"));
        model.lineage = DataSetId::from(lineage.expect("the server tells it").trim());
        model.age = ServerAge::Fixed(100 * TTL);
        let mut pair = Self {
            admin,
            session,
            group: Group::new(name).expect("a good name"),
            model,
            now: 0,
            progress: Progress::default(),
            calls: 0,
        };
        pair.advance(Duration::ZERO);
        pair
    }

    /// Moves both clocks. The real lease expires by the real clock, so it is shortened.
    fn advance(&mut self, by: Duration) {
        self.now += nanos(by);
        self.model.expire(self.now);
        let micros = self.model.time(self.now).as_micros().to_string();
        self.admin.command(&["HSET", "clock", "micros", &micros]);
        let left = self.admin.command(&["PTTL", self.group.lease()]).int();
        if left >= 0 {
            self.admin.command(&["PEXPIRE", self.group.lease(), &(left - by.as_millis() as i64).to_string()]);
        }
    }

    /// Executes an operation on both. The answers must be the same.
    fn act(
        &mut self,
        Manner { id, ttl, strict, ending }: Manner<'_>,
        script: impl Into<LeaseScript>,
    ) -> Result<Answer, CallError> {
        let mut script = script.into();
        if let LeaseScript::Release { reason, .. } = &mut script {
            *reason = ending;
        }
        let operation = LeaseOperation {
            group: self.group.clone(),
            id: id.clone(),
            ttl,
            strict,
            script,
            progress: std::mem::take(&mut self.progress),
        };
        let budget = Deadline::new(Instant::now() + BUDGET, &self.session.waker());
        // One claim in eight has no ages, even when the session repeats the script.
        let mut claim = self.model.true_claim(self.now);
        self.calls += 1;
        claim.ages.take_if(|_| self.calls % 8 == 3);
        self.admin.command(&["HSET", "clock", "claim", &claim.to_string()]);
        let bug = PLANTED_BUG.take();
        PLANTED_BUG.set(format!("{bug}{TEST_CLOCK}"));
        let real = self.session.execute_one(operation.clone(), &budget);
        PLANTED_BUG.set(bug);
        let now = self.now;
        let acknowledged: u32 = self.model.replicas;
        let call = |operation: &LeaseOperation| {
            self.model.claim = Some(claim.clone());
            self.model.execute(now, id, ttl, &Ask::Ours(operation.clone()))
        };
        let model = strict::execute(&operation, acknowledged, call);
        let model = model.map(|answer| if answer == Answer::HandedOver { Answer::Released } else { answer });
        let same = match (&real, &model) {
            (
                Ok(Answer::Renewed { left: a, resign: real, parked_at: real_at, .. }),
                Ok(Answer::Renewed { left: b, resign: model, parked_at: model_at, .. }),
            ) => (real, real_at) == (model, model_at) && near(Some(*a), Some(*b)),
            (Ok(Answer::Held(a)), Ok(Answer::Held(b))) => {
                (&a.holder, a.token, a.ttl, a.strict) == (&b.holder, b.token, b.ttl, b.strict)
                    && near(a.remaining, b.remaining)
            }
            (Ok(a), Ok(b)) => a == b,
            (Err(a), Err(b)) => (a.outcome(), a.class()) == (b.outcome(), b.class()),
            _ => false,
        };
        assert!(same, "{:?} of {id}: the scripts say {real:?}, their model {model:?}", operation.script);
        real
    }

    /// After an attempt, the real session has answered any request for a volunteer. This does the same in the model.
    fn volunteer_if_asked(&mut self, id: &InstanceId) {
        let now = self.model.time(self.now);
        if self.model.keys.asks_to_volunteer(id, now) {
            self.model.keys.volunteer(id, now);
            let fields = self.real_fields();
            assert!(!fields.contains_key("locked_out"), "{id} has not answered");
            // That script has read the real clock.
            let (_time, rest) = fields["volunteer"].split_once(' ').expect("a time");
            self.admin.command(&[
                "HSET",
                self.group.term(),
                "volunteer",
                &format!("{} {rest}", now.as_micros()),
            ]);
        }
    }

    /// Executes a command of the Go version on both.
    fn go(&mut self, id: &str, ask: GoAsk) {
        let (lease, ttl) = (self.group.lease(), TTL.as_millis().to_string());
        let is_own = matches!(self.admin.command(&["GET", lease]), Reply::Text(value) if value == id);
        let done = match ask {
            GoAsk::Acquire => {
                matches!(self.admin.command(&["SET", lease, id, "NX", "PX", &ttl]), Reply::Text(_))
            }
            GoAsk::Renew => is_own && self.admin.command(&["PEXPIRE", lease, &ttl]).int() == 1,
            GoAsk::Release => is_own && self.admin.command(&["DEL", lease]).int() == 1,
        };
        let model = self.model.execute(self.now, &id.into(), TTL, &Ask::Go(ask)).expect("it never refuses");
        assert_eq!(done, model.answer == Answer::Released, "{ask:?} of {id}");
    }

    /// Both keys, as the server has them.
    fn real_keys(&mut self) -> GroupKeys {
        let lease = match self.admin.command(&["GET", self.group.lease()]) {
            Reply::Text(holder) => {
                let left = self.admin.command(&["PTTL", self.group.lease()]).int();
                let expires = u64::try_from(left).ok().map(Duration::from_millis);
                Some(Lease { holder: holder.as_str().into(), expires })
            }
            _ => None,
        };
        const FIELDS: [&str; 22] = [
            "token",
            "holder",
            "attempt",
            "ttl",
            "lineage",
            "until",
            "replicas",
            "longest",
            "resign",
            "counted",
            "missing",
            "floor",
            "server",
            "lost_at",
            "acknowledged",
            "taken_back",
            "waited",
            "run",
            "saved",
            "checkpoint",
            "won_on",
            "created",
        ];
        let command = [&["HMGET", self.group.term()], &FIELDS[..]].concat();
        let fields: Vec<_> = self
            .admin
            .command(&command)
            .list()
            .iter()
            .map(|field| match field {
                Reply::Text(text) => Some(text.clone()),
                _ => None,
            })
            .collect();
        let number = |field: usize| fields[field].as_ref().map(|text| text.parse().expect("a number"));
        let millis = |field| number(field).map(Duration::from_millis);
        let term = Some(StoredTerm {
            token: number(0).unwrap_or(0),
            holder: fields[1].as_deref().unwrap_or_default().into(),
            attempt: number(2).unwrap_or(0),
            ttl: millis(3).unwrap_or_default(),
            // The model has no full syncs.
            data_set: fields[14]
                .as_deref()
                .or(fields[4].as_deref())
                .and_then(|id| id.split(':').next())
                .map(DataSetId::from),
            until: millis(5),
            strict: number(6)
                .zip(millis(7))
                .map(|(replicas, longest)| Strictness { replicas: replicas as u32, longest }),
            counted: number(9)
                .map(|replicas| CountedReplicas { replicas: replicas as u32, missing_since: millis(10) }),
        });
        let server = |field: usize| fields[field].as_deref().map(|id| ServerId(id.into()));
        let created = fields[21].as_deref().and_then(|text| text.split_once(' ')).map(|(at, losses)| {
            (Duration::from_millis(at.parse().expect("a number")), Some(Losses(losses.into())))
        });
        GroupKeys {
            checkpoint: fields[18]
                .as_deref()
                .zip(fields[19].as_deref())
                .and_then(|(saved, value)| Checkpoint::parse(saved, value.as_bytes()))
                .map(Arc::new),
            taken_back: number(15),
            waited: millis(16),
            period: number(17),
            lease,
            term,
            resign: number(8),
            floor: number(11),
            server: server(12),
            won_on: server(20),
            lost_at: millis(13),
            created,
            ..GroupKeys::default()
        }
    }

    /// The fields of the term key on the server.
    fn real_fields(&mut self) -> HashMap<String, String> {
        let fields = self.admin.command(&["HGETALL", self.group.term()]);
        fields.list().chunks(2).map(|pair| (pair[0].text().to_owned(), pair[1].text().to_owned())).collect()
    }

    fn check_keys(&mut self) {
        let (real, mut model) = (self.real_keys(), self.model.keys.clone());
        model.term.get_or_insert_default();
        let modelled = std::mem::take(&mut model.standbys).fields(Duration::ZERO).collect();
        assert_eq!(
            standbys(&self.real_fields()),
            standbys(&modelled),
            "the server's standbys, and the model's"
        );
        let now = self.model.time(self.now);
        let left = |lease: &Lease| lease.expires.map(|end| end.saturating_sub(now));
        assert!(near(real.lease.as_ref().and_then(|it| it.expires), model.lease.as_ref().and_then(left)));
        if let (Some(model), Some(real)) = (&mut model.lease, &real.lease) {
            model.expires = real.expires;
        }
        if let (Some(model), Some(real)) = (&mut model.term, &real.term)
            && near(model.until, real.until)
        {
            model.until = real.until;
        }
        if let Some(model) = model.term.as_mut().and_then(|term| term.counted.as_mut())
            && let Some(real) = real.term.as_ref().and_then(|term| term.counted)
            && near(model.missing_since, real.missing_since)
        {
            model.missing_since = real.missing_since;
        }
        assert_eq!(real, model, "the server's keys, and the model's");
    }

    /// Changes the keys as somebody else could.
    fn meddle(&mut self, choice: u64) {
        let (lease, term) = (self.group.lease(), self.group.term());
        match choice {
            0 => {
                self.admin.command(&["DEL", lease]);
                self.model.keys.lease = None;
            }
            1 => {
                self.admin.command(&["DEL", term]);
                self.model.keys = GroupKeys { lease: self.model.keys.lease.take(), ..GroupKeys::default() };
            }
            2 => {
                // The lease expires.
                self.admin.command(&["PEXPIRE", lease, "1"]);
                let until = Timer::now() + BUDGET;
                while self.admin.command(&["EXISTS", lease]) != Reply::Int(0) {
                    assert!(Timer::now() < until, "the lease does not end");
                }
                self.model.keys.lease = None;
                // So the promised time is over, too.
                if let Some(until) = self.model.keys.term.as_mut().and_then(|term| term.until.as_mut()) {
                    *until = Duration::ZERO;
                    self.admin.command(&["HSET", term, "until", "0"]);
                }
                self.admin.command(&["HDEL", term, "lost_at"]);
                self.model.keys.lost_at = None;
            }
            3 => {
                self.admin.command(&["SET", lease, "somebody"]);
                self.model.keys.lease = Some(Lease { holder: "somebody".into(), expires: None });
            }
            4 => {
                self.admin.command(&["PERSIST", lease]);
                self.model.keys.lease.iter_mut().for_each(|lease| lease.expires = None);
            }
            5 => {
                // The server has another data set than the one that acknowledged the lease.
                if let Some(term) = &mut self.model.keys.term {
                    term.data_set = Some("elsewhere".into());
                    self.admin.command(&[
                        "HSET",
                        self.group.term(),
                        "acknowledged",
                        "elsewhere",
                        "lineage",
                        "elsewhere",
                        "server",
                        "elsewhere",
                        "won_on",
                        "elsewhere",
                    ]);
                    self.model.keys.won_on = Some(ServerId("elsewhere".into()));
                    self.model.keys.server = Some(ServerId("elsewhere".into()));
                }
            }
            6 => {
                // The server's clock was set back, so everything expires later.
                let left = self.admin.command(&["PTTL", lease]).int();
                if let Some(end) = self.model.keys.lease.as_mut().and_then(|lease| lease.expires.as_mut()) {
                    *end += SET_BACK;
                    let left = left + SET_BACK.as_millis() as i64;
                    self.admin.command(&["PEXPIRE", lease, &left.to_string()]);
                }
                if let Some(until) = self.model.keys.term.as_mut().and_then(|term| term.until.as_mut()) {
                    *until += SET_BACK;
                    self.admin.command(&["HINCRBY", term, "until", &SET_BACK.as_millis().to_string()]);
                }
            }
            9 => {
                // The server is old, young or flushed.
                let (age, losses) =
                    [(100 * TTL, 0), (TTL / 4, 0), (100 * TTL, 1)][self.now as usize / 1_000_000 % 3];
                self.model.age = ServerAge::Fixed(age);
                self.model.losses = losses;
            }
            8 => {
                self.admin.command(&["HSET", term, "runs", "1"]);
                self.model.keys.standbys.terms.has_runs = true;
            }
            _ => {
                // Almost the largest token.
                if let Some(term) = &mut self.model.keys.term {
                    term.token = (1 << 53) - 4;
                    self.admin.command(&["HSET", self.group.term(), "token", &term.token.to_string()]);
                    // The record belongs to other tokens.
                    self.model.keys.standbys = Default::default();
                    for field in self.real_fields().keys() {
                        if field.contains(':')
                            || ["terms", "since", "ranked", "runs", "reserved", "successor", "unconfirmed"]
                                .contains(&&**field)
                        {
                            self.admin.command(&["HDEL", self.group.term(), field]);
                        }
                    }
                }
            }
        }
    }
}

/// Each standby's entry and rank, whatever its slot and even if it has expired.
fn standbys(fields: &HashMap<String, String>) -> BTreeSet<(&str, Rank)> {
    let read = |[entry, rank]: [String; 2]| {
        let entry = fields.get(&entry)?.as_str();
        let seen = entry.split(' ').next().and_then(|seen| seen.parse().ok()).expect("a time");
        let standby = StandbyEntry::parse_live(entry, seen).expect("a valid entry");
        Some((entry, standby.rank(fields.get(&rank).map(String::as_str))))
    };
    slot_fields().filter_map(read).collect()
}

fn near(real: Option<Duration>, model: Option<Duration>) -> bool {
    match (real, model) {
        (Some(real), Some(model)) => real.abs_diff(model) < TOLERANCE,
        (real, model) => real == model,
    }
}

/// The simulated worlds use a model of the scripts. It answers like the scripts on a real server.
#[test]
#[ignore = "needs a server"]
fn the_model_of_the_scripts_does_what_the_scripts_do() {
    let sequences = number("MODEL_SEQUENCES").unwrap_or(20);
    let server = Server::start();
    let mut admin = server.admin();
    // How often the server checks the time limit of WAIT.
    admin.command(&["CONFIG", "SET", "hz", "500"]);
    let (mut dice, mut answers) = (Seed::new(seed("the model of the scripts")), [0; 13]);
    for sequence in 0..10 * sequences {
        // Go on for longer if a rare answer has not come yet.
        if sequence >= sequences && !answers.contains(&0) {
            break;
        }
        let mut pair = Pair::new(&server, &mut admin, &format!("model-{sequence}"));
        let ids = ["a", "b", "c"].map(InstanceId::from);
        let (mut attempts, mut tokens, mut winner) = ([0; 3], vec![0], 0);
        // Succession shows best over many terms in a row, so every other sequence leaves the keys alone.
        let is_orderly = sequence % 2 == 1;
        for _ in 0..200 {
            pair.advance(match dice.below(100) {
                0 => 10 * TTL,
                1..4 => SHORT_TERM,
                _ => Duration::from_millis(*dice.pick(&[1, 1, 1, 50, 125, 250, 2500])),
            });
            let ending = *dice.pick(&[
                "stopped",
                "stopped",
                "stopped",
                "stopped",
                "renew_error",
                "lead_ended",
                "lead_ended",
                "stepped_down",
            ]);
            let who = *dice.pick(&[winner, winner, 0, 1, 2]);
            let token = tokens[tokens.len() - 1 - dice.below(3.min(tokens.len() as u64)) as usize / 2];
            let (mut ttl, mut strict) = (TTL, !is_orderly && dice.below(3) > 0);
            let (mut replicas, longest) = (0, *dice.pick(&[TTL, TTL, 3 * TTL]));
            let action = match dice.below(18) {
                0..5 => {
                    // Sometimes a later attempt has overtaken this one, or no replica acknowledges it.
                    let attempt = (attempts[who] + 2 - dice.below(3)).max(1);
                    attempts[who] = attempts[who].max(attempt);
                    // A floor above the last token parks the lease.
                    let ahead = if is_orderly { 0 } else { *dice.pick(&[0, 0, 1_000_000, 1 << 40]) };
                    let floor = *dice.pick(&[0, token, token + ahead]);
                    if !is_orderly && dice.below(8) == 0 {
                        (ttl, strict, replicas) = (SHORT, true, 1);
                    }
                    let rank =
                        Rank::new(u16::from(dice.below(8) == 0), *dice.pick(&[0, 0, who as i64 - 1, 2]));
                    LeaseScript::Acquire {
                        attempt,
                        floor,
                        wait: WAIT,
                        rank,
                        after_outage: dice.below(3) == 0,
                        seen_ttl: *dice.pick(&[Duration::ZERO, Duration::ZERO, 2 * TTL]),
                        late_after: *dice.pick(&[None, Some(WAIT)]),
                    }
                }
                5..9 => {
                    if is_orderly || dice.below(2) == 0 {
                        Action::Renew { token }.into()
                    } else {
                        attempts[who] += 1;
                        // No term has the token 0.
                        let token = token.max(1);
                        let has_lapsed = dice.below(2) == 0;
                        let lost_at = pair.model.keys.lost_at.map(|at| at.as_millis() as u64);
                        let ends_parking = *dice.pick(&[None, lost_at, Some(1)]);
                        Action::Restore {
                            token,
                            attempt: attempts[who],
                            rank: Rank::DEFAULT,
                            has_lapsed,
                            ends_parking,
                        }
                        .into()
                    }
                }
                9..12 => Action::Release { token }.into(),
                12 if dice.below(2) == 0 => LeaseScript::Look,
                12 => LeaseScript::Resign {
                    successor: (dice.below(2) == 1).then(|| ids[who].clone()),
                    only_term: None,
                },
                17 => LeaseScript::RaiseFloor {
                    floor: (token + dice.pick(&[0, 1, 1 << 30])).min(HIGHEST_FLOOR),
                },
                16 => LeaseScript::Job(JobScript::RecordFailure {
                    token,
                    reason: "silent",
                    error: String::new(),
                }),
                _ if is_orderly => {
                    pair.meddle(if dice.below(50) == 0 { 8 } else { 2 });
                    continue;
                }
                13 => {
                    pair.go("go", *dice.pick(&[GoAsk::Acquire, GoAsk::Renew, GoAsk::Release]));
                    continue;
                }
                _ => {
                    pair.meddle(*dice.pick(&[0, 0, 0, 0, 1, 1, 1, 2, 2, 2, 3, 4, 5, 5, 6, 6, 7, 9, 9]));
                    continue;
                }
            };
            let strict = strict.then_some(Strictness { replicas, longest });
            if !is_orderly && token > 0 && dice.below(3) == 0 {
                let checkpoint =
                    Checkpoint::parse(&format!("{token} {} 1", dice.below(3)), b"value").map(Arc::new);
                pair.progress = Progress { token, checkpoint, period: *dice.pick(&[None, Some(1), Some(2)]) };
            }
            let id = &ids[who];
            let kind = match pair.act(Manner { id, ttl, strict, ending }, action) {
                Ok(Answer::Won { token, .. }) => {
                    tokens.push(token);
                    winner = who;
                    if pair.real_fields().contains_key("unstable") { 10 } else { 0 }
                }
                Ok(Answer::Renewed { left: Duration::ZERO, .. }) => 11,
                Ok(Answer::Renewed { .. }) => 1,
                Ok(Answer::Held(holding)) if holding.is_lost() => {
                    if strict.is_some() {
                        3
                    } else {
                        12
                    }
                }
                Ok(Answer::Released) => 2,
                Ok(Answer::Held(holding)) if holding.holder.as_str() == "hold/" => 8,
                Ok(Answer::Held(_) | Answer::Vacant) => 4,
                Ok(Answer::Outdated) => 5,
                Ok(Answer::Recorded) => 9,
                Ok(Answer::HandedOver | Answer::Job(_)) => unreachable!("no case asks for it"),
                Err(error) if error.class() == ErrorClass::Transient => 6,
                Err(_) => 7,
            };
            answers[kind] += 1;
            pair.check_keys();
            if matches!(kind, 3 | 12) && dice.below(2) == 0 {
                pair.meddle(2);
            }
        }
    }
    let kinds = [
        "won",
        "renewed",
        "released",
        "parked",
        "no",
        "ghosts",
        "taken back",
        "refused",
        "reserved",
        "failed",
        "unstable",
        "restored",
        "lost",
    ];
    println!("{:?}", kinds.iter().zip(answers).collect::<Vec<_>>());
    assert!(answers.iter().all(|count| *count > 0), "some answer has never come");
}

/// The same for leaders that are locked out. Who wins after a release shows whom they have named.
#[test]
#[ignore = "needs a server"]
fn the_model_finds_volunteers_as_the_scripts_do() {
    let server = Server::start();
    let mut admin = server.admin();
    let mut pair = Pair::new(&server, &mut admin, "volunteers");
    let ids = ["a", "b", "c"].map(InstanceId::from);
    let mut dice = Seed::new(1);
    let (mut token, mut volunteers) = (0, 0);
    for attempt in 1..600 {
        pair.advance(Duration::from_millis(*dice.pick(&[1, 1, 1, 5000, 9999, 10_000, 50_000])));
        let id = dice.pick(&ids);
        let action = match dice.below(12) {
            0 => LeaseScript::Resign { successor: Some(id.clone()), only_term: None },
            1..4 => Action::Release { token }.into(),
            4..8 => {
                let lasted = Duration::from_secs(*dice.pick(&[12, 100]));
                LeaseScript::Job(JobScript::SeekVolunteer { token, lasted, unreachable_key: None })
            }
            _ => LeaseScript::Acquire {
                attempt,
                floor: 0,
                wait: WAIT,
                rank: Rank::DEFAULT,
                after_outage: false,
                seen_ttl: Duration::ZERO,
                late_after: None,
            },
        };
        let is_acquire = matches!(action, LeaseScript::Acquire { .. });
        match pair.act(Manner { id, ttl: TTL, strict: None, ending: "stopped" }, action).expect("an answer") {
            Answer::Won { token: won, .. } => token = won,
            Answer::Held(_) if is_acquire => pair.volunteer_if_asked(id),
            Answer::Job(JobAnswer::Volunteered) => volunteers += 1,
            _ => {}
        }
    }
    assert!(volunteers > 0);
}

/// The same on a server with three replicas, for each state of the count.
#[test]
#[ignore = "needs a server"]
fn the_model_counts_replicas_as_the_scripts_do() {
    let server: Server = Server::with(&["--repl-diskless-sync-delay", "0"]);
    let _replicas: [Server; 3] =
        [(); 3].map(|()| Server::with(&["--replicaof", "127.0.0.1", &server.port().to_string()]));
    let mut admin: Admin = server.admin();
    wait_until(|| {
        admin.command(&["INCR", "writes"]).int() > 0 && admin.command(&["WAIT", "3", "100"]).int() == 3
    });
    let mut pair: Pair<'_> = Pair::new(&server, &mut admin, "counted");
    pair.model.replicas = 3;
    let id: InstanceId = InstanceId::from("a");
    let manner = |replicas: u32| Manner {
        id: &id,
        ttl: TTL,
        ending: "stopped",
        strict: Some(Strictness { replicas, longest: TTL }),
    };
    let mut attempt: u64 = 0;
    let mut acquire = || {
        attempt += 1;
        Action::Acquire {
            attempt,
            floor: 0,
            wait: WAIT,
            rank: Rank::DEFAULT,
            after_outage: false,
            seen_ttl: Duration::ZERO,
            late_after: None,
        }
    };
    pair.act(manner(2), acquire()).expect("it parks the lease");
    pair.check_keys();
    pair.meddle(2);

    let now: Duration = pair.model.time(pair.now);
    for (configured, replicas) in [(2, 2), (2, 3), (2, 4), (3, 4), (4, 4), (1, 2), (0, 2)] {
        for since in [now.saturating_sub(2 * TTL), now.saturating_sub(TTL / 2), now + TTL] {
            for renews in [false, true] {
                let (counted, missing): (String, String) =
                    (replicas.to_string(), since.as_millis().to_string());
                pair.admin.command(&["HSET", pair.group.term(), "counted", &counted, "missing", &missing]);
                let term: &mut StoredTerm = pair.model.keys.term.as_mut().expect("the lease was parked");
                term.counted = Some(CountedReplicas { replicas, missing_since: Some(since) });
                let renew: Action = Action::Renew { token: term.token };
                for _ in 0..2 {
                    _ = pair.act(manner(configured), if renews { renew } else { acquire() });
                    pair.check_keys();
                }
            }
        }
    }
}

#[test]
#[ignore = "needs a server"]
fn a_late_follow_up_changes_nothing() {
    let server = Server::start();
    let mut admin = server.admin();
    let mut pair = Pair::new(&server, &mut admin, "late");
    let token = pair.acquire("leader", 0).expect("a win");
    let since = pair.model.time(pair.now);
    let missing = since.as_millis().to_string();
    pair.admin.command(&["HSET", pair.group.term(), "counted", "3", "missing", &missing]);
    let term = pair.model.keys.term.as_mut().expect("a term has begun");
    term.counted = Some(CountedReplicas { replicas: 3, missing_since: Some(since) });
    let before = pair.model.keys.clone();

    let strict = Some(Strictness { replicas: 0, longest: TTL });
    for (id, follow_up) in [
        ("leader", FollowUpScript::Withdraw { token: token - 1 }),
        ("former leader", FollowUpScript::Withdraw { token }),
        ("leader", FollowUpScript::ForgetReplica { missing_since: since - TTL }),
    ] {
        let manner = Manner { id: &id.into(), ttl: TTL, ending: "stopped", strict };
        pair.act(manner, LeaseScript::FollowUp(follow_up)).expect("an answer");
        pair.check_keys();
        assert_eq!(pair.model.keys, before);
    }
}

impl Pair<'_> {
    /// Executes an operation of an instance that is not strict.
    fn send(&mut self, id: &str, action: Action) -> Answer {
        let manner = Manner { id: &id.into(), ttl: TTL, strict: None, ending: "stopped" };
        self.act(manner, action).expect("an answer")
    }

    /// Returns the token if this attempt wins.
    fn acquire(&mut self, id: &str, priority: i64) -> Option<u64> {
        let rank = Rank::new(0, priority);
        match self.send(
            id,
            Action::Acquire {
                attempt: 1,
                floor: 0,
                wait: WAIT,
                rank,
                after_outage: false,
                seen_ttl: Duration::ZERO,
                late_after: None,
            },
        ) {
            Answer::Won { token, .. } => Some(token),
            _ => None,
        }
    }
}

/// That leader would renew for ever, but could neither record a run nor be asked to resign.
#[test]
#[ignore = "needs a server"]
fn a_raised_floor_does_not_revive_a_term_whose_key_was_deleted() {
    let server = Server::start();
    let mut admin = server.admin();
    let mut pair = Pair::new(&server, &mut admin, "deleted");
    let token = pair.acquire("leader", 0).expect("a win");
    let delete_term = 1;
    pair.meddle(delete_term);

    pair.send("former leader", Action::RaiseFloor { floor: token });
    assert!(matches!(pair.send("leader", Action::Renew { token }), Answer::Held(_)));
    let let_expire = 2;
    pair.meddle(let_expire);
    assert!(pair.acquire("leader", 0) > Some(token));
}
