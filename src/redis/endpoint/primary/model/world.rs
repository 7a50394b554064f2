//! Servers, Sentinels and clients in virtual time. The clients run the real rules, and imitate only the I/O.
//!
//! Times are in milliseconds, and servers and Sentinels are known by their numbers.

use std::time::Duration;

use super::super::PrimaryChoice;
use super::super::search::{PrimarySearch, SearchStep};
use super::super::votes::{PollResult, Vote, Votes};
use crate::base::Instant;
use crate::redis::endpoint::server::Address;

pub(super) const SERVERS: usize = 4;
pub(super) const TICK: u64 = 100;
/// As the guide states it.
pub(super) const VOTE_LASTS: u64 = 180_000;
/// The limit of a poll and a probe, and by default of a call.
const LIMIT: u64 = 2000;
const POLL_PAUSE: u64 = 200;
/// The pause after a probe, and after a poll that has failed.
const BACKOFF: u64 = 1000;

/// The error says which promise was broken.
pub(super) type Verdict = Result<(), String>;

/// A server, and an epoch.
pub(super) type Named = (usize, u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Health {
    Up,
    /// It answers nothing, and its connections stay open.
    Stalled,
    /// It refuses connections.
    Dead,
}

#[derive(Clone, Debug)]
pub(super) struct ModelSentinel {
    pub(super) names: Named,
    pub(super) health: Health,
    pub(super) round_trip: u64,
    /// Whether its ACL hides the epoch, and with it the run id.
    pub(super) hides_epoch: bool,
    restarts: u32,
}

#[derive(Debug)]
pub(super) struct Site {
    pub(super) now: u64,
    pub(super) call_limit: u64,
    pub(super) servers: [Health; SERVERS],
    /// The server that the Sentinels find at each address. Usually it is the one with the same number.
    pub(super) sentinels_find: [usize; SERVERS],
    /// The same for the clients.
    pub(super) clients_find: [usize; SERVERS],
    pub(super) sentinels: Vec<ModelSentinel>,
    /// For each address in the URL, the Sentinels to which new connections go in turn. Usually it is the one with the same number.
    pub(super) url: Vec<Vec<usize>>,
}

pub(super) struct World {
    pub(super) site: Site,
    pub(super) clients: Vec<ModelClient>,
}

/// A process with two connections, which it opens again whenever they close.
pub(super) struct ModelClient {
    /// A bit for each address in the URL that it cannot reach.
    pub(super) cut_off: u8,
    /// Each server that it has ever used.
    pub(super) has_used: [bool; SERVERS],
    /// A connection's handle is its index in `links`.
    choice: PrimaryChoice<usize>,
    links: [Link; 2],
    pollers: Vec<ModelPoller>,
    /// Never, until the first fallback.
    probe_at: u64,
}

#[derive(Clone, Default)]
struct ModelPoller {
    /// When the present or the next poll begins.
    begins_at: u64,
    /// The Sentinel of the last poll and its number of restarts, if that poll has succeeded.
    connected_to: Option<(usize, u32)>,
    /// A second opinion for the next poll, and the connection over which it came.
    second: Option<(Vote, (usize, u32))>,
    /// How many connections it has opened or tried to open.
    connections: usize,
    /// The last answer and its time. The checks use this, and not what the rules have kept.
    heard: Option<(Named, u64)>,
    /// Whether another Sentinel has left that server since.
    is_overtaken: bool,
}

#[expect(clippy::large_enum_variant, reason = "a client has only a few links")]
enum Link {
    Closed,
    Searching(Searching),
    Open(usize),
}

struct Searching {
    search: PrimarySearch<usize>,
    end: u64,
    /// The last server that it was told to connect to.
    server: usize,
    /// The id that this server must have.
    run_id: Option<String>,
    /// Set while it connects.
    connects_until: Option<u64>,
}

impl ModelSentinel {
    pub(super) fn new(names: Named, round_trip: u64) -> Self {
        Self { names, health: Health::Up, round_trip, hides_epoch: false, restarts: 0 }
    }

    pub(super) fn restart(&mut self, names: Named) {
        self.names = names;
        self.health = Health::Up;
        self.restarts += 1;
    }

    pub(super) fn answer(&self) -> Named {
        (self.names.0, if self.hides_epoch { 0 } else { self.names.1 })
    }
}

impl Site {
    fn vote_of(&self, sentinel: usize) -> Vote {
        let sentinel = &self.sentinels[sentinel];
        let (server, epoch) = sentinel.answer();
        let run_id = (!sentinel.hides_epoch).then(|| self.sentinels_find[server].to_string());
        Vote {
            server: address(server),
            epoch,
            run_id,
            replicas: None,
            is_failing_over: false,
            tools: None,
            peers: None,
        }
    }
}

impl World {
    pub(super) fn new(sentinels: Vec<ModelSentinel>) -> Self {
        let own = std::array::from_fn(|number| number);
        let site = Site {
            now: 0,
            call_limit: LIMIT,
            servers: [Health::Up; SERVERS],
            sentinels_find: own,
            clients_find: own,
            url: Vec::from_iter((0..sentinels.len()).map(|number| vec![number])),
            sentinels,
        };
        Self { site, clients: Vec::new() }
    }

    pub(super) fn start_client(&mut self, cut_off: u8) {
        let Site { now, ref url, .. } = self.site;
        self.clients.push(ModelClient {
            cut_off,
            has_used: [false; SERVERS],
            choice: PrimaryChoice::new(Votes::new(url.len())),
            links: [Link::Closed, Link::Closed],
            pollers: vec![ModelPoller { begins_at: now + TICK, ..ModelPoller::default() }; url.len()],
            probe_at: u64::MAX,
        });
    }

    /// Lets this much time pass. Fails as soon as a client uses an outvoted server.
    pub(super) fn run(&mut self, time: u64) -> Verdict {
        for _ in 0..time / TICK {
            self.site.now += TICK;
            for client in &mut self.clients {
                client.tick(&self.site);
                client.check_votes(&self.site).map_err(|broken| format!("{broken}, in {:?}", self.site))?;
            }
        }
        Ok(())
    }

    /// Lets the votes of silent Sentinels lapse, without simulating most of the time.
    pub(super) fn run_for_minutes(&mut self) -> Verdict {
        for _ in 0..2 {
            self.site.now += VOTE_LASTS / 2;
            self.run(2 * LIMIT)?;
        }
        Ok(())
    }
}

impl ModelClient {
    /// The server of each connection.
    pub(super) fn servers(&self) -> [Option<usize>; 2] {
        self.links.each_ref().map(|link| if let Link::Open(server) = link { Some(*server) } else { None })
    }

    pub(super) fn reaches(&self, sentinel: usize) -> bool {
        self.cut_off & (1 << sentinel) == 0
    }

    pub(super) fn connections_to_sentinels(&self) -> usize {
        self.pollers.iter().map(|poller| poller.connections).sum()
    }

    /// Goes on as a forked child, which opens its own connections.
    pub(super) fn fork(&mut self) {
        self.choice = self.choice.for_child();
        self.links = [Link::Closed, Link::Closed];
        for poller in &mut self.pollers {
            poller.connected_to = None;
            poller.second = None;
        }
    }

    pub(super) fn close(&mut self, link: usize) {
        self.links[link] = Link::Closed;
        self.evict();
    }

    fn tick(&mut self, site: &Site) {
        for sentinel in 0..self.pollers.len() {
            self.poll(sentinel, site);
        }
        if self.probe_at <= site.now {
            self.probe(site);
        }
        for link in 0..self.links.len() {
            self.advance(link, site);
        }
    }

    fn poll(&mut self, number: usize, site: &Site) {
        let poller = &self.pollers[number];
        let still_works = |(sentinel, restarts): &(usize, u32)| {
            site.sentinels[*sentinel].health == Health::Up && site.sentinels[*sentinel].restarts == *restarts
        };
        let kept = poller.connected_to.filter(still_works).map(|(sentinel, _)| sentinel);
        let next = site.url[number][poller.connections % site.url[number].len()];
        let polled = kept.unwrap_or(next);
        let health = if self.reaches(number) { site.sentinels[polled].health } else { Health::Stalled };
        let takes = if health == Health::Stalled { LIMIT } else { site.sentinels[polled].round_trip };
        if site.now < self.pollers[number].begins_at + takes {
            return;
        }

        if kept.is_none() {
            self.pollers[number].connections += 1;
        }

        let sentinel = &site.sentinels[polled];
        let result = match health {
            Health::Up => {
                self.hear(number, sentinel.answer(), site.now);
                PollResult::Named { vote: site.vote_of(polled), is_same_connection: kept == Some(polled) }
            }
            Health::Stalled => PollResult::TimedOut,
            Health::Dead => PollResult::Refused,
        };
        let poller = &mut self.pollers[number];
        poller.connected_to = (health == Health::Up).then_some((polled, sentinel.restarts));
        poller.begins_at = site.now + if health == Health::Up { POLL_PAUSE } else { BACKOFF };
        self.choice.record(number, result, Instant::from_millis(site.now));
        self.evict();
        if health == Health::Up {
            self.consider_second_opinion(number, site);
            self.get_second_opinion(number, site);
        }
    }

    fn get_second_opinion(&mut self, number: usize, site: &Site) {
        if !self.choice.claim_second_opinion() {
            return;
        }
        let poller = &mut self.pollers[number];
        let next = site.url[number][poller.connections % site.url[number].len()];
        poller.connections += 1;
        let (sentinel, vote) = (&site.sentinels[next], site.vote_of(next));
        let works = site.servers[sentinel.names.0] == Health::Up;
        if sentinel.health == Health::Up && self.choice.prefers(&vote) && works {
            poller.second = Some((vote, (next, sentinel.restarts)));
        }
    }

    fn consider_second_opinion(&mut self, number: usize, site: &Site) {
        let second = self.pollers[number].second.take();
        let Some((vote, connection)) = second.filter(|(vote, _)| self.choice.prefers(vote)) else { return };
        self.pollers[number].connected_to = Some(connection);
        self.hear(number, (number_of(&vote.server), vote.epoch), site.now);
        let named = PollResult::Named { vote, is_same_connection: false };
        self.choice.record(number, named, Instant::from_millis(site.now));
        self.evict();
    }

    fn hear(&mut self, number: usize, new: Named, now: u64) {
        for poller in &mut self.pollers {
            poller.heard.take_if(|(_, at)| *at + VOTE_LASTS <= now);
        }
        let old = self.pollers[number].heard.replace((new, now));
        self.pollers[number].is_overtaken = false;
        if let Some(((left, _), _)) = old
            && left != new.0
        {
            for poller in &mut self.pollers {
                poller.is_overtaken |= poller.heard.is_some_and(|((server, _), _)| server == left);
            }
        }
    }

    fn probe(&mut self, site: &Site) {
        self.probe_at = site.now + BACKOFF;
        for server in self.choice.servers_to_probe() {
            match site.servers[number_of(&server)] {
                Health::Up => self.choice.note_working(&server),
                Health::Stalled => self.probe_at += LIMIT,
                Health::Dead => {}
            }
            self.evict();
        }
    }

    /// Takes at most one step with this connection.
    fn advance(&mut self, link: usize, site: &Site) {
        let now = Instant::from_millis(site.now);
        match &mut self.links[link] {
            Link::Open(server) if site.servers[*server] == Health::Up => {}
            Link::Open(_) => self.close(link),
            Link::Closed => {
                let search = PrimarySearch::new(now);
                self.links[link] = Link::Searching(Searching {
                    search,
                    end: site.now + site.call_limit,
                    server: 0,
                    run_id: None,
                    connects_until: None,
                });
                self.advance(link, site);
            }
            Link::Searching(Searching { search, end, server, run_id, connects_until }) => {
                if let Some(until) = *connects_until {
                    let is_right =
                        run_id.as_ref().is_none_or(|id| *id == site.clients_find[*server].to_string());
                    match site.servers[*server] {
                        Health::Up if is_right => {
                            search.connected(address(*server), link, Duration::ZERO, now);
                        }
                        Health::Stalled if site.now < until => return,
                        _ => search.failed(address(*server)),
                    }
                    *connects_until = None;
                }
                match search.next(&mut self.choice, now, Instant::from_millis(*end)) {
                    SearchStep::Ask => {
                        for poller in &mut self.pollers {
                            poller.begins_at = poller.begins_at.min(site.now);
                        }
                    }
                    SearchStep::AwaitFirstVote | SearchStep::AwaitOthers { .. } => {}
                    SearchStep::Connect { server: next, parts, run_id: needed } => {
                        *run_id = needed;
                        *server = number_of(&next);
                        *connects_until = Some(site.now + end.saturating_sub(site.now) / parts as u64);
                    }
                    SearchStep::Use { is_fallback } => {
                        if is_fallback {
                            self.probe_at = self.probe_at.min(site.now + BACKOFF);
                        }
                        self.has_used[*server] = true;
                        self.links[link] = Link::Open(*server);
                        self.evict();
                    }
                    SearchStep::GiveUp(_) => self.close(link),
                }
            }
        }
    }

    fn evict(&mut self) {
        for link in self.choice.evict(|link| matches!(self.links[*link], Link::Open(_))) {
            self.links[link] = Link::Closed;
        }
    }

    fn check_votes(&self, site: &Site) -> Verdict {
        // Nobody knows what such a Sentinel would name now. The set-ups check those cases against the true primary.
        if self.pollers.iter().any(|it| it.heard.is_some() && it.is_overtaken && it.connected_to.is_none()) {
            return Ok(());
        }
        let votes = Vec::from_iter(self.pollers.iter().filter_map(|poller| Some(poller.heard?.0)));
        // An outvoted address may still lead to a server that is not.
        let by_server =
            Vec::from_iter(votes.iter().map(|&(address, epoch)| (site.sentinels_find[address], epoch)));
        let is_wrong = |address: &usize| {
            is_outvoted(*address, &votes) && is_outvoted(site.clients_find[*address], &by_server)
        };
        match self.servers().into_iter().flatten().find(is_wrong) {
            Some(server) => Err(format!("a client uses the outvoted server {server} against {votes:?}")),
            None => Ok(()),
        }
    }
}

/// A server's highest epoch, and its number of votes.
pub(super) fn rank(server: usize, votes: &[Named]) -> (Option<u64>, usize) {
    let epochs = votes.iter().filter(|(named, _)| *named == server).map(|(_, epoch)| *epoch);
    (epochs.clone().max(), epochs.count())
}

pub(super) fn is_outvoted(server: usize, votes: &[Named]) -> bool {
    let own = rank(server, votes);
    votes.iter().filter(|(other, _)| *other != server && rank(*other, votes) > own).count() > own.1
}

fn address(server: usize) -> Address {
    Address::Tcp { host: String::new(), port: server as u16 }
}

fn number_of(server: &Address) -> usize {
    (0..SERVERS).find(|number| address(*number) == *server).expect("one of the model's servers")
}
