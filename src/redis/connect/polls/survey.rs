//! Asks a Sentinel for its lists of peers and replicas, and starts polling the peers that answer.

use std::mem;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use redis::{Value, cmd};

use super::{KeptConnection, POLL_LIMIT, PolledSentinel};
use crate::base::{Instant, locked, log};
use crate::redis::connect::Connector;
use crate::redis::connect::handshake::{Handshake, field, text};
use crate::redis::deadline::Deadline;
use crate::redis::endpoint::poller::{PeerPollers, Poller};
use crate::redis::endpoint::primary::peers::{Listing, Peer};
use crate::redis::endpoint::primary::votes::Vote;
use crate::redis::endpoint::sentinel::{PollTarget, Sentinels};
use crate::redis::endpoint::server::Address;
use crate::redis::error::{CallError, ErrorClass};

/// How often the peers are listed. One can move without changing their number.
const LISTING_PAUSE: Duration = Duration::from_secs(5);
/// The pause after the Sentinel has refused that.
const REFUSED_PAUSE: Duration = Duration::from_secs(300);
/// How often the scout looks for work that nobody has told it of.
const SCOUT_PAUSE: Duration = Duration::from_secs(1);

/// What one connection to a Sentinel has asked beyond its vote.
#[derive(Default)]
pub(super) struct Survey {
    /// When to list the peers again, unless their number changes first, and that number.
    next_listing: Option<(Instant, Option<usize>)>,
    has_news: bool,
    tools: Option<ToolCount>,
}

/// How many of a server's listed followers have no port. A Sentinel lists a backup for ever once it has seen one.
struct ToolCount {
    server: Address,
    listed: Option<u32>,
    tools: Option<u32>,
}

/// The thread that tries the candidates, and keeps one poller running for each member.
pub(super) struct Scout {
    connector: Connector,
    sentinels: Arc<Sentinels>,
    pollers: Arc<Mutex<Vec<(Peer, Poller)>>>,
}

impl Survey {
    /// Whether the peers were listed since the last call.
    pub(super) fn take_news(&mut self) -> bool {
        mem::take(&mut self.has_news)
    }

    pub(super) fn with_tools(&self, vote: &Vote) -> Vote {
        Vote { tools: self.count_for(vote).and_then(|count| count.tools), ..vote.clone() }
    }

    fn count_for(&self, vote: &Vote) -> Option<&ToolCount> {
        self.tools.as_ref().filter(|count| count.server == vote.server && count.listed == vote.replicas)
    }
}

impl PolledSentinel {
    /// Asks for the lists that are due, given the Sentinel's latest vote. A refusal is no error.
    pub(super) fn survey(
        &self,
        state: &mut KeptConnection,
        vote: &Vote,
        deadline: &Deadline,
    ) -> Result<(), CallError> {
        let KeptConnection { stream: kept, survey } = state;
        let now = Instant::now();
        let listed = vote.peers.map(|peers| peers.listed);
        let is_due = survey.next_listing.is_none_or(|(at, last)| at <= now || last != listed);
        let needs_peers = is_due && self.sentinels.needs_listing(vote);
        let needs_tools = survey.count_for(vote).is_none() && self.lists_unseen_followers(vote);
        let Some(stream) = kept.take_if(|_| needs_peers || needs_tools) else { return Ok(()) };

        let mut handshake = self.connector.handshake(&self.server, stream, deadline);
        if needs_peers {
            let listing = handshake.list_peers(&self.sentinels.primary)?;
            self.sentinels.note_listing(&self.target, listing.as_ref());
            survey.has_news = listing.is_some();
            survey.next_listing =
                Some((now + if survey.has_news { LISTING_PAUSE } else { REFUSED_PAUSE }, listed));
        }
        if needs_tools {
            let tools = handshake.count_tools(&self.sentinels.primary, vote.replicas)?;
            survey.tools = Some(ToolCount { server: vote.server.clone(), listed: vote.replicas, tools });
        }
        *kept = Some(handshake.stream);
        Ok(())
    }

    /// Whether the Sentinel lists more followers than the server has ever shown replicas to this process.
    fn lists_unseen_followers(&self, vote: &Vote) -> bool {
        let seen = vote.run_id.as_ref().and_then(|id| self.connector.endpoint.sightings.most_replicas(id));
        seen.zip(vote.replicas).is_some_and(|(seen, listed)| listed as usize > seen)
    }
}

impl Scout {
    /// Lets the scout look at the candidates and members now. The first call starts it.
    pub(super) fn wake(connector: &Connector, sentinels: &Arc<Sentinels>, pollers: &PeerPollers) {
        let mut running = locked(&pollers.scout);
        if let Some(thread) = &*running {
            return thread.poll_now();
        }
        let scout = Self {
            connector: Connector::new(connector.endpoint.clone(), connector.usage),
            sentinels: Arc::clone(sentinels),
            pollers: Arc::clone(&pollers.of_members),
        };
        match Poller::start(Duration::ZERO, move |end| scout.take_turn(end)) {
            Ok(thread) => *running = Some(thread),
            Err(error) => log::debug!("could not start a thread to ask other Sentinels: {error}"),
        }
    }

    /// Tries one candidate, and returns the pause before the next turn.
    fn take_turn(&self, end: &Deadline) -> Duration {
        self.update_pollers();
        let Some(peer) = self.sentinels.next_candidate() else { return SCOUT_PAUSE };

        let sentinel = self.polled(&peer);
        let began_at = Instant::now();
        match sentinel.ask_over_new_connection(&end.at_most(POLL_LIMIT)) {
            Ok(opinion) => {
                self.sentinels.note_candidate(&peer, true);
                let named = super::PollResult::Named { vote: opinion.vote, is_same_connection: false };
                self.sentinels.record(&sentinel.target, began_at, named, None);
            }
            Err(error) => {
                self.sentinels.note_candidate(&peer, false);
                log::debug!("a listed Sentinel does not count: {error}");
            }
        }
        Duration::ZERO
    }

    fn update_pollers(&self) {
        let members = self.sentinels.members();
        let former =
            Vec::from_iter(locked(&self.pollers).extract_if(.., |(peer, _)| !members.contains(peer)));
        // This joins their threads, so it must not hold the lock.
        drop(former);

        for member in members {
            if locked(&self.pollers).iter().any(|(peer, _)| *peer == member) {
                continue;
            }
            let sentinel = self.polled(&member);
            let mut state = KeptConnection::default();
            let started = Poller::start(Duration::ZERO, move |end| {
                sentinel.poll(&mut state, &end.at_most(sentinel.poll_limit()));
                sentinel.pause(&state)
            });
            match started {
                Ok(thread) => locked(&self.pollers).push((member, thread)),
                Err(error) => log::debug!("could not start a thread to poll another Sentinel: {error}"),
            }
        }
    }

    fn polled(&self, peer: &Peer) -> PolledSentinel {
        PolledSentinel::new(&self.connector, &self.sentinels, PollTarget::Learned(peer.clone()))
    }
}

impl Handshake<'_> {
    /// Makes sure that this is the Sentinel which was listed at its address.
    pub(super) fn expect_sentinel_id(&mut self, expected: &str) -> Result<(), CallError> {
        match self.exchange(&[cmd("SENTINEL").arg("MYID").take()])?.pop().unwrap_or_default() {
            Value::ServerError(error) => Err(self.refused("SENTINEL MYID", &error)),
            id if text(&id) == Some(expected) => Ok(()),
            _ => {
                Err(self
                    .error(ErrorClass::Transient, "is not the Sentinel that the others list at this address"))
            }
        }
    }

    /// `None` if the Sentinel refuses its id or its list.
    fn list_peers(&mut self, primary: &str) -> Result<Option<Listing>, CallError> {
        let questions =
            [cmd("SENTINEL").arg("MYID").take(), cmd("SENTINEL").arg("SENTINELS").arg(primary).take()];
        let replies = self.exchange_lists(&questions)?;
        let [id, Value::Array(entries)] = &replies[..] else { return Ok(None) };

        let mut entries = Vec::from_iter(entries);
        entries.sort_by_key(|entry| field(entry, "flags").is_some_and(|flags| flags.contains("s_down")));
        let peer = |entry: &Value| {
            let address = Address::parse(field(entry, "ip")?, field(entry, "port")?)?;
            Some(Peer { id: field(entry, "runid")?.to_owned(), address })
        };
        Ok(text(id)
            .map(|id| Listing { id: id.to_owned(), peers: entries.into_iter().filter_map(peer).collect() }))
    }

    /// How many of the `listed` followers have no port. `None` if the Sentinel refuses its list, or that has changed.
    fn count_tools(&mut self, primary: &str, listed: Option<u32>) -> Result<Option<u32>, CallError> {
        let replies = self.exchange_lists(&[cmd("SENTINEL").arg("REPLICAS").arg(primary).take()])?;
        Ok(match &replies[..] {
            [Value::Array(entries)] if u32::try_from(entries.len()).ok() == listed => {
                Some(entries.iter().filter(|entry| field(entry, "port") == Some("0")).count() as u32)
            }
            _ => None,
        })
    }

    /// Each entry has most of a kilobyte, and dead ones add up.
    fn exchange_lists(&mut self, commands: &[redis::Cmd]) -> Result<Vec<Value>, CallError> {
        const LONGEST_LIST: usize = 4 << 20;

        self.stream.accept_replies_up_to(LONGEST_LIST);
        self.exchange(commands)
    }
}
