//! Looks for what endangers a lease on its server. It takes no part in an election, and builds no Redis command.

mod seeds;

use std::fmt;
use std::time::Duration;

use crate::base::Instant;
use crate::election::model::{Answer, Error, Group, NO_EXPIRY_ADVICE, keys, look, most_replicas};
use crate::election::store::strict::recount_advice;
use crate::election::store::{Listener, Probe, RedisStore, Session, group_in};
use crate::records::fields;
use crate::redis::{CallError, Deadline, ErrorClass, ErrorCode, Info, Outcome, acl_pattern, shortened};

const CHECK_LIMIT: Duration = Duration::from_secs(2);
const PARKS_AFTER_FAILOVER: &str = "a lease that a failover loses is parked until it would have expired";
const MEMORY_ADVICE: &str = "raise maxmemory or free some memory";
const WITHOUT_INFO: &str =
    "eviction, persistence and replicas are unknown, and a restart or a failover can lose a lease unnoticed";
const SUPPORT_ADVICE: &str =
    "the refusal does not come from an ACL, so check what your server or proxy supports";
/// A server that starts with `appendonly yes` ignores its snapshot, so the append-only file must be complete by then.
const PERSISTENCE_ADVICE: &str = "on each running server, run `CONFIG SET appendonly yes`; wait until `INFO persistence` \
    shows aof_enabled:1, aof_rewrite_in_progress:0, aof_rewrite_scheduled:0 and aof_last_bgrewrite_status:ok; only then \
    set appendonly to yes in its configuration (if you do that first, Redis restarts without its data)";
const EVICTION_ADVICE: &str = "set maxmemory-policy to noeviction, also in the configuration, but first move any cache to \
    another server, because a full server then refuses every program's writes";

/// What [`RedisStore::check`] has found out about one subject.
///
/// It is shown as one line, with the advice.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Finding {
    /// `rights`, `writes`, `lease`, `sharding`, `info`, `eviction`, `persistence`, `replicas`, `min_replicas`, `quorum`,
    /// `memory`, `primary`, `read_only`, `seeds` or `sentinels`. Later versions may have others.
    pub subject: &'static str,
    /// How it is on this server.
    pub text: String,
    /// What to do about it. `None` if all is well, and for Sentinels that are unavailable or disagree.
    ///
    /// `read_only` and `seeds` are warnings, which do not count as problems. They have their advice in the text.
    pub advice: Option<String>,
}

impl Finding {
    pub(crate) fn good(subject: &'static str, text: &str) -> Self {
        Self { subject, text: text.to_owned(), advice: None }
    }

    /// A risk that does not count as a problem, so that `taskrunner check` still succeeds. `is_warning` lists its subject.
    fn warning(subject: &'static str, text: &str) -> Self {
        Self { subject, text: format!("warning: {text}"), advice: None }
    }

    #[cfg(feature = "cli")]
    pub(crate) fn is_warning(&self) -> bool {
        matches!(self.subject, "read_only" | "seeds" | "sentinels")
    }

    pub(crate) fn problem(subject: &'static str, text: impl Into<String>, advice: impl Into<String>) -> Self {
        Self { subject, text: text.into(), advice: Some(advice.into()) }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.subject, self.text)?;
        self.advice.iter().try_for_each(|advice| write!(f, "; {advice}"))
    }
}

/// # Checking the server
impl RedisStore {
    /// Looks for what endangers the lease of a group on its server: eviction, a restart, a failover, and
    /// permissions that this user lacks. Blocks for at most 2 s.
    ///
    /// It takes no part in the election. It tries the permissions on temporary keys, and deletes them at
    /// once. The user needs an election's permissions, and `+info`. If it cannot read the server's settings,
    /// that is a finding too.
    ///
    /// # Errors
    ///
    /// Why the server did not answer, or [`Permanent`](crate::election::ErrorKind::Permanent) for an empty group.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use taskrunner::election::RedisStore;
    ///
    /// let store = RedisStore::open("redis://127.0.0.1")?;
    /// for finding in store.check("invoices")? {
    ///     if finding.advice.is_some() {
    ///         eprintln!("{finding}");
    ///     }
    /// }
    /// # Ok::<(), taskrunner::election::Error>(())
    /// ```
    pub fn check(&self, group: &str) -> Result<Vec<Finding>, Error> {
        self.check_within(group, CHECK_LIMIT, false)
    }

    /// Like [`check`](Self::check), for a group that runs tasks, and with another time limit.
    #[cfg(feature = "cli")]
    pub(crate) fn check_for_tasks(&self, group: &str, limit: Duration) -> Result<Vec<Finding>, Error> {
        self.check_within(group, limit, true)
    }

    fn check_within(&self, group: &str, limit: Duration, has_queues: bool) -> Result<Vec<Finding>, Error> {
        let group = group_in(self, group)?;
        let (mut probe, mut listener) = Probe::with_listener(self)?;
        let deadline = Deadline::new(Instant::now() + limit, &probe.session().waker());
        let failed = |error| Error::reading("check the server of", group.name(), error);

        let (refusals, mut info) = match probe.try_rights(&group, &deadline) {
            Ok(rights) => rights,
            Err(error) if is_refused(&error) => {
                // The keys that it tries belong to no group. A user can have this group's keys alone.
                let may_lead = error.code() == Some(ErrorCode::NoKeyPermission)
                    && probe.session().execute_one(look(&group), &deadline).is_ok();
                let text = "nothing could be tried, because this user may use only some keys";
                let finding = Finding::problem("rights", text, "run this as another user");
                return Ok(vec![if may_lead { finding } else { explain(&error) }]);
            }
            Err(error) => return Err(failed(error)),
        };
        let mut refusals =
            Vec::from_iter(refusals.into_iter().map(|(command, error)| Refusal::in_script(command, &error)));
        let mut findings = Vec::new();
        match listener.next(&group, &deadline) {
            Ok(_) => {}
            Err(error) if !is_refused(&error) => return Err(failed(error)),
            // Redis checks the rights before the memory.
            Err(error) if error.code() == Some(ErrorCode::OutOfMemory) => {
                let text =
                    "Redis is at maxmemory and refuses SUBSCRIBE, so others may notice a clean stop late";
                findings.push(Finding::problem("memory", text, MEMORY_ADVICE));
            }
            Err(error) => refusals.push(Refusal::of_call("SUBSCRIBE", &error)),
        }
        let of_info = Vec::from_iter(refusals.extract_if(.., |refusal| refusal.command == "INFO"));
        let (of_notifications, lacking): (Vec<_>, Vec<_>) =
            refusals.into_iter().partition(|refusal| matches!(&*refusal.command, "PUBLISH" | "SUBSCRIBE"));

        if let Some(finding) = unsupported("rights", "nobody can lead", &lacking) {
            findings.push(finding);
        } else if !lacking.is_empty() {
            let missing: String =
                lacking.iter().map(|it| format!(" +{}", it.command.to_lowercase())).collect();
            findings.push(Finding::problem("rights", "this user can't lead", format!("give it{missing}")));
        } else {
            findings.extend(lease_problem(&mut probe, &group, &deadline).map_err(failed)?);
        }
        if !of_notifications.is_empty() {
            let text = "others notice a clean stop only when the lease expires";
            let channels = acl_pattern(self.lease_prefix().unwrap_or(keys::STANDARD_PREFIX));
            let advice = format!("give this user +publish +subscribe &{channels}");
            let finding = unsupported("rights", text, &of_notifications);
            findings.push(finding.unwrap_or_else(|| Finding::problem("rights", text, advice)));
        } else if lacking.is_empty() {
            findings.push(Finding::good("rights", "this user has all that an election needs"));
        }
        // This matters only to the task queue, which has no custom keys.
        if !self.is_cluster() && !group.has_custom_key() && probe.refuses_two_slots(&group, &deadline) {
            let text =
                "this server is sharded (CROSSSLOT): elections work, but most of the task queue does not";
            let advice = "use a redis-cluster:// URL, or rediss-cluster:// for TLS";
            findings.push(Finding::problem("sharding", text, advice));
        }
        let mut without_info = unsupported("info", WITHOUT_INFO, &of_info);
        if without_info.is_some() {
            info = probe.info_outside_scripts(group.lease(), &deadline).map_err(failed)?;
        }
        if without_info.take_if(|_| !info.is_empty()).is_some() {
            findings.push(Finding::good(
                "info",
                "the server refuses INFO inside scripts, which only strict mode needs",
            ));
        }
        match without_info {
            Some(finding) => findings.push(finding),
            None => findings.extend(judge_for(self, &mut probe, &group, &info, &deadline)),
        }
        if has_queues {
            judge_for_queues(&info, &mut findings);
            let may_have_replicas = Info::parse(&info).text("connected_slaves") != Some("0");
            if may_have_replicas && probe.refuses_wait(&group, &deadline) {
                let text = "the server refuses WAIT, so a failover can lose the latest tasks";
                findings.push(Finding::problem("replicas", text, "give this user +wait"));
            }
        }

        // These come last, because a silent seed or Sentinel uses up time. A cluster's replica redirects writes whatever its
        // settings.
        let last_warning = if self.is_cluster() {
            seeds::warning(&probe.nodes_by_seed(&deadline))
        } else {
            read_only_warning(&mut probe, &group, &info, &deadline)
        };
        findings.extend(proof_findings(self, &mut probe, &group, &deadline));
        let of_sentinels = self.endpoint().sentinel_warnings(&deadline);
        findings.extend(of_sentinels.iter().map(|text| Finding::good("sentinels", text)));
        findings.extend(last_warning);
        Ok(findings)
    }

    /// The part of [`check`](Self::check) that is about the server's settings: eviction, persistence and replicas. It
    /// also reports a server that is nearly out of `memory`, whose `writes` to disk fail, or that lacks its `min_replicas`. It
    /// changes nothing, and blocks for at most 2 s.
    ///
    /// # Errors
    ///
    /// Those of [`check`](Self::check).
    pub fn check_settings(&self, group: &str) -> Result<Vec<Finding>, Error> {
        let group = group_in(self, group)?;
        let mut probe = Probe::lend(self)?;
        let deadline = Deadline::new(Instant::now() + CHECK_LIMIT, &probe.session().waker());
        let info = probe.info(group.own_key(), &deadline);
        let info = info.map_err(|error| Error::reading("check the server of", group.name(), error))?;
        Ok([write_problems(&info), judge_for(self, &mut probe, &group, &info, &deadline)].concat())
    }

    /// Like [`check_settings`](Self::check_settings), for every primary of a cluster. Only the node of `group` has to
    /// answer. Strict mode counts if all these leases use it.
    #[cfg(feature = "runner")]
    pub(crate) fn check_all_settings(
        &self,
        group: &str,
        leases: &[&str],
        has_queues: bool,
    ) -> Result<Vec<Finding>, Error> {
        let (group, mut probe) = (group_in(self, group)?, Probe::lend(self)?);
        let waker = probe.session().waker();
        let within = |limit| Deadline::new(Instant::now() + limit, &waker);
        let own = probe.info(group.own_key(), &within(CHECK_LIMIT));
        let mut infos =
            vec![own.map_err(|error| Error::reading("check the server of", group.name(), error))?];
        if self.is_cluster() {
            let routes = crate::records::store::lend_records(self)?.routes(group.lease());
            let end = Instant::now() + CHECK_LIMIT;
            let routes = routes.iter().take_while(|_| Instant::now() < end);
            // One node that hangs must leave time for the others.
            infos.extend(routes.filter_map(|key| probe.info(key, &within(CHECK_LIMIT / 2)).ok()));
        }
        let deadline = within(CHECK_LIMIT);
        let matters = infos.iter().any(|info| judge(info, true, false) != judge(info, false, false));
        let mut modes = leases.iter().filter_map(|lease| probe.uses_strict_mode(lease, &deadline));
        let is_strict = matters && modes.next() == Some(true) && modes.all(|is_strict| is_strict);

        let mut nodes = infos.iter().map(|info| {
            let mut findings = [write_problems(info), judge(info, is_strict, self.knows_primary())].concat();
            if has_queues {
                judge_for_queues(info, &mut findings);
            }
            findings
        });
        let mut findings = nodes.next().unwrap_or_default();
        for finding in nodes.flatten().filter(|finding| finding.advice.is_some()) {
            if !findings.iter().any(|known| known.subject == finding.subject && known.advice.is_some()) {
                findings.push(finding);
            }
        }
        Ok(findings)
    }

    /// A finding for each of these groups that is strict and has too few or too many replicas. Blocks for at most 1 s, and
    /// skips groups that it cannot read. A sharded group comes with the name of a shard.
    #[cfg(feature = "runner")]
    pub(crate) fn check_quorums<'a>(
        &self,
        groups: impl Iterator<Item = (&'a str, Option<&'a str>)>,
    ) -> Vec<Finding> {
        let Ok(mut probe) = Probe::lend(self) else { return Vec::new() };
        let deadline: Deadline = Deadline::new(Instant::now() + CHECK_LIMIT / 2, &probe.session().waker());
        let check = |(name, shard): (&str, Option<&str>)| -> Option<Finding> {
            let group: Group = group_in(self, name).ok()?;
            let group: Group = shard.map(|shard| group.shard(shard)).unwrap_or(group);
            let (Some(configured), counted) = probe.replica_counts(&group, &deadline) else { return None };
            quorum_problem(&group, &probe.info(group.own_key(), &deadline).ok()?, configured, counted)
        };
        groups.filter_map(check).collect()
    }

    fn knows_primary(&self) -> bool {
        self.is_cluster() || self.endpoint().has_sentinels()
    }
}

/// The finding if the lease key keeps every instance from leading.
fn lease_problem(
    probe: &mut Probe,
    group: &Group,
    deadline: &Deadline,
) -> Result<Option<Finding>, CallError> {
    let lease = group.lease();
    let mut has_record = |key: &str| probe.field(key, &fields::NAME.name, deadline).is_some();
    // Shards do not use their group's lease key, so the user may keep anything there.
    if group.has_custom_key() && has_record(&keys::roster(lease)) && !has_record(group.term()) {
        return Ok(None);
    }

    let (text, advice) = match probe.session().execute_one(look(group), deadline) {
        // The next attempt of a follower repairs a lease that has a token, or is parked.
        Ok(Answer::Held(held)) if held.remaining.is_none() && held.token.is_none() && !held.is_parked() => {
            if group.has_custom_key() {
                (
                    format!("another program has set the key {lease:?} without an expiry"),
                    NO_EXPIRY_ADVICE.to_owned(),
                )
            } else {
                (
                    "it has no expiry, so nobody else can ever lead".to_owned(),
                    format!("delete the key {lease}"),
                )
            }
        }
        Ok(_) => return Ok(None),
        Err(error) if group.has_custom_key() && error.code() == Some(ErrorCode::WrongType) => (
            format!("nobody can lead, because the key {lease:?} or its term key has the wrong type"),
            "choose another lease prefix or group name".to_owned(),
        ),
        Err(error) => return Err(error),
    };
    Ok(Some(Finding::problem("lease", text, advice)))
}

/// What keeps an instance from proving that its server is the primary, if it uses Sentinels.
fn proof_findings(store: &RedisStore, probe: &mut Probe, group: &Group, deadline: &Deadline) -> Vec<Finding> {
    let mut findings = Vec::new();
    if !store.endpoint().has_sentinels() {
        return findings;
    }
    if let Some(advice) = store.endpoint().advice_for_few_sentinels(&deadline.share(2)) {
        let text = "the URL has fewer than three Sentinels, so a partition that leaves one with an old primary can \
            give two leaders";
        findings.push(Finding::good("sentinels", &format!("{text}; {advice}")));
    }

    let risk = |cause| {
        format!("{cause}, so a partition that cuts a leader off from most Sentinels can give two leaders")
    };
    if probe.refuses_wait(group, deadline) {
        findings.push(Finding::problem("primary", risk("the server refuses WAIT"), "give this user +wait"));
    }
    if store.endpoint().hides_replicas() {
        let text = risk("the Sentinels hide the number of replicas") + "; give their user +sentinel|master";
        findings.push(Finding::good("sentinels", &text));
    }
    if let Err(error) = probe.expect_proof(group, deadline) {
        let advice = "restore most of the Sentinels";
        findings.push(Finding::problem("primary", format!("nobody can lead: {error}"), advice));
    }
    findings
}

/// The finding if a failover would leave this primary writable. Its open connections would then never notice the failover.
fn read_only_warning(probe: &mut Probe, group: &Group, info: &str, deadline: &Deadline) -> Option<Finding> {
    let has_replicas = Info::parse(info).text("connected_slaves").is_some_and(|count| count != "0");
    let text = "replica-read-only is no, so this server still accepts writes after a failover, which can give two \
        leaders and lose tasks; set it to yes on the primary and on each replica";
    (has_replicas && probe.is_writable_as_replica(group, deadline))
        .then(|| Finding::warning("read_only", text))
}

/// A command that the server has refused.
struct Refusal {
    command: String,
    /// What has happened, with the server's words.
    text: String,
    is_by_acl: bool,
}

impl Refusal {
    fn in_script(command: String, error: &str) -> Self {
        let (first_word, details) = error.split_once(' ').unwrap_or((error, ""));
        // Up to 7.0, Redis has several texts of this form.
        let is_by_acl =
            ErrorCode::parse(first_word, details).is_denial() || error.contains("user executing the script");
        let text = format!("the server refuses {command} inside scripts: {}", shortened(error));
        Self { command, text, is_by_acl }
    }

    fn of_call(command: &str, error: &CallError) -> Self {
        let is_by_acl = error.code().is_some_and(ErrorCode::is_denial);
        Self { command: command.to_owned(), text: format!("{command} fails: {error}"), is_by_acl }
    }
}

/// The finding for the first refusal that no permission would lift.
fn unsupported(subject: &'static str, consequence: &str, refusals: &[Refusal]) -> Option<Finding> {
    let refusal = refusals.iter().find(|refusal| !refusal.is_by_acl)?;
    Some(Finding::problem(subject, format!("{consequence}, because {}", refusal.text), SUPPORT_ADVICE))
}

/// Corrects the findings for a server that has task queues.
fn judge_for_queues(info: &str, findings: &mut [Finding]) {
    for finding in findings {
        if finding.subject == "persistence" && Info::parse(info).text("aof_enabled") == Some("0") {
            let text = "a restart can lose tasks: the append-only file is off";
            *finding = Finding::problem("persistence", text, PERSISTENCE_ADVICE);
        }
    }
}

/// What the text of INFO means for this group, given the settings of its last leader.
fn judge_for(
    store: &RedisStore,
    probe: &mut Probe,
    group: &Group,
    info: &str,
    deadline: &Deadline,
) -> Vec<Finding> {
    let (configured, counted): (Option<u32>, Option<u32>) = probe.replica_counts(group, deadline);
    if configured.is_none()
        && let Some(shard) = strict_shard(store, probe, group, deadline)
        // On a cluster, a job's lease need not be on the node that its name leads to.
        && let Ok(info) = probe.info(shard.lease(), deadline)
    {
        return judge_for(store, probe, &shard, &info, deadline);
    }

    let mut findings: Vec<Finding> = judge(info, configured.is_some(), store.knows_primary());
    if let Some(problem) = configured.and_then(|configured| quorum_problem(group, info, configured, counted))
    {
        findings.retain(|finding| finding.subject != "replicas");
        findings.push(problem);
    }
    findings
}

/// The strict shard that this name stands for: a sharded group's first one, or the job `GROUP/JOB` of a crontab. `None` if an
/// election has the name.
fn strict_shard(store: &RedisStore, probe: &mut Probe, group: &Group, deadline: &Deadline) -> Option<Group> {
    if probe.field(group.term(), &fields::HOLDER.name, deadline).is_some() {
        return None;
    }

    let names = probe.field(&keys::roster(group.lease()), &fields::SHARDS.name, deadline);
    let shard = if let Some(names) = names {
        group.shard(names.lines().find(|name| !name.is_empty())?)
    } else {
        let (crontab, job) = group.name().rsplit_once('/')?;
        group_in(store, crontab).ok()?.shard(job)
    };
    probe.field(shard.term(), &fields::REPLICAS.name, deadline).is_some().then_some(shard)
}

/// Whether this is the server's answer, and would be the same on another connection.
fn is_refused(error: &CallError) -> bool {
    error.outcome() == Outcome::Refused && error.class() != ErrorClass::WrongNode
}

/// The finding if the server refuses any election.
fn explain(error: &CallError) -> Finding {
    match error.class() {
        ErrorClass::Permanent if !error.code().is_some_and(ErrorCode::is_denial) => {
            Finding::problem("rights", format!("nobody can lead: {error}"), SUPPORT_ADVICE)
        }
        ErrorClass::Permanent => Finding::problem(
            "rights",
            format!("this user can't lead: {error}"),
            "give it the rights that the guide's page on Redis lists",
        ),
        _ => {
            let text = format!("nobody can win or renew a lease: {error}");
            Finding::problem("writes", text, "repair what the server reports")
        }
    }
}

/// The conditions in INFO under which a server refuses writes.
fn write_problems(info: &str) -> Vec<Finding> {
    let bytes = |name| Info::parse(info).number::<u64>(name).unwrap_or(0);
    let used = bytes("used_memory").saturating_sub(bytes("mem_not_counted_for_evict"));
    let mut problems = Vec::new();
    if let Some(percent @ 95..) = used.saturating_mul(100).checked_div(bytes("maxmemory")) {
        let text = format!(
            "Redis is using {percent} % of maxmemory, and at the limit it refuses writes or evicts keys"
        );
        problems.push(Finding::problem("memory", text, MEMORY_ADVICE));
    }
    for (status, file) in
        [("aof_last_write_status", "append-only file"), ("rdb_last_bgsave_status", "snapshot")]
    {
        if Info::parse(info).text(status) == Some("err") {
            let text = format!("Redis could not write its {file}, and may refuse writes until it can");
            problems.push(Finding::problem("writes", text, "check the server's disk and log"));
        }
    }
    if Info::parse(info).text("lacks_good_replicas").is_some() {
        let text =
            "Redis refuses writes, because it has fewer good replicas than min-replicas-to-write asks for";
        problems.push(Finding::problem(
            "min_replicas",
            text,
            "restore the missing replicas, or lower that setting and accept that a failover can lose more of every program's writes",
        ));
    }
    problems
}

/// The finding if strict mode lets nobody lead with the replicas in INFO.
fn quorum_problem(group: &Group, info: &str, configured: u32, counted: Option<u32>) -> Option<Finding> {
    let attached: u32 = Info::parse(info).number("connected_slaves")?;
    let name: &str = group.name();
    let most: u32 = most_replicas(configured);
    if attached > most {
        let text: String = format!(
            "nobody can lead group {name}: --strict {configured} allows at most {most} replicas, and finds {attached}"
        );
        let advice: String = format!(
            "start its instances with --strict {attached}, or shut down {} that no program uses (a replica that has \
             reconnected can count twice until repl-timeout)",
            attached - most
        );
        return Some(Finding::problem("quorum", text, advice));
    }
    let replicas: u32 = configured.max(counted.unwrap_or(0));
    let quorum: u32 = replicas.div_ceil(2);
    (attached < quorum).then(|| {
        let text: String =
            format!("nobody can lead group {name}: strict mode needs {quorum} of {replicas} replicas, and finds {attached}");
        match attached < configured.div_ceil(2) {
            true => Finding::problem("quorum", text, "restore the missing replicas"),
            false => Finding::problem("quorum", text, recount_advice(group)),
        }
    })
}

/// What the text of INFO means for a lease. With `knows_primary`, Sentinels or a cluster say which server is
/// the primary.
fn judge(info: &str, is_strict: bool, knows_primary: bool) -> Vec<Finding> {
    if info.is_empty() {
        let text =
            "this user cannot see eviction, persistence and replicas, nor that Redis may have lost a lease";
        return vec![Finding::problem("info", text, "give it +info")];
    }
    let unknown = |subject: &'static str, field: &str| {
        Finding::good(subject, &format!("unknown, because INFO has no {field}; check it with your provider"))
    };

    let says_policy = Info::parse(info).text("maxmemory_policy").is_some()
        || Info::parse(info).text("maxmemory") == Some("0");
    let eviction = match Info::parse(info).eviction_policy() {
        Some(policy) => {
            let text = format!("{} can delete the lease when memory is full", shortened(policy));
            Finding::problem("eviction", text, EVICTION_ADVICE)
        }
        None if says_policy => Finding::good("eviction", "Redis deletes no lease to free memory"),
        None => unknown("eviction", "maxmemory_policy"),
    };
    let persistence = match Info::parse(info).text("aof_enabled") {
        None => unknown("persistence", "aof_enabled"),
        Some("1") if awaits_first_rewrite(info) => {
            Finding::good("persistence", "the append-only file has not been written: do not restart yet")
        }
        Some("1") => Finding::good("persistence", "the append-only file keeps the lease in a restart"),
        _ if is_strict => Finding::good(
            "persistence",
            "strict mode prevents two leaders after a restart, which can still lose a checkpoint that no running instance knows",
        ),
        _ => {
            let text = "a restart can lose the group's record, such as its last run, and a checkpoint that no running \
                instance knows: the append-only file is off";
            Finding::problem("persistence", text, PERSISTENCE_ADVICE)
        }
    };
    let replication = match Info::parse(info).text("connected_slaves") {
        None => unknown("replicas", "connected_slaves"),
        Some("0") => Finding::good("replicas", "there are none that a failover could promote"),
        _ if is_strict => Finding::good("replicas", "strict mode prevents two leaders after a failover"),
        _ if knows_primary => Finding::good("replicas", PARKS_AFTER_FAILOVER),
        Some(replicas) => {
            let text = "a failover can give two leaders while the old primary still accepts writes";
            let advice =
                format!("use a Sentinel or cluster URL, or strict mode (taskrunner run --strict {replicas})");
            Finding::problem("replicas", text, advice)
        }
    };
    vec![eviction, persistence, replication]
}

/// Whether the append-only file may not have the server's data yet. A healthy server that began with an empty file can look
/// the same during its first rewrite, so this does not count as a problem.
fn awaits_first_rewrite(info: &str) -> bool {
    let is_unfinished = Info::parse(info).text("aof_rewrite_in_progress") == Some("1")
        || Info::parse(info).text("aof_rewrite_scheduled") == Some("1")
        || Info::parse(info).text("aof_last_bgrewrite_status") == Some("err");
    is_unfinished && Info::parse(info).text("aof_base_size") == Some("0")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn info_tells_what_endangers_a_lease_and_of_what_strict_mode_protects_it() {
        let info = |limit: u32, policy: &str, append_only: u32, replicas: u32| {
            format!(
                "# Memory\r\nmaxmemory:{limit}\r\nmaxmemory_policy:{policy}\r\n\r\n# Persistence\r\n\
                 aof_enabled:{append_only}\r\n# Replication\r\nrole:master\r\nconnected_slaves:{replicas}\r\n"
            )
        };
        let problems = |info: &str, is_strict| {
            let findings =
                judge(info, is_strict, false).into_iter().filter(|finding| finding.advice.is_some());
            findings.map(|finding| finding.subject).collect::<Vec<_>>()
        };
        let cases: [(String, &[&str], &[&str]); 6] = [
            (info(0, "allkeys-lru", 1, 0), &[], &[]),
            (info(1, "noeviction", 1, 0), &[], &[]),
            (info(1, "volatile-lfu", 1, 0), &["eviction"], &["eviction"]),
            (info(0, "noeviction", 0, 0), &["persistence"], &[]),
            (info(0, "noeviction", 1, 2), &["replicas"], &[]),
            (String::new(), &["info"], &["info"]),
        ];
        for (info, found, found_if_strict) in cases {
            assert_eq!(problems(&info, false), found, "{info}");
            assert_eq!(problems(&info, true), found_if_strict, "{info}");
        }
    }
}
