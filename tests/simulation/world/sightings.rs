//! What an instance knows of its server. It asks only when a session would, so its claims can be wrong.

use super::super::bugs::Bug;
use super::super::chance::Chance;
use super::{Packet, World};
use crate::election::model::{Answer, LeaseOperation, ScriptReply};
use crate::election::store::evaluation::Evaluation;
use crate::election::store::loss::reject_win;
use crate::redis::{ClaimedAges, ServerClaim, Sighting};

/// An instance's last sighting, and the socket over which it came.
#[derive(Debug)]
pub(in super::super) struct SocketSighting {
    node: usize,
    /// `None` once a failure has closed it.
    pub(super) boot: Option<u64>,
    sighting: Sighting,
}

impl<C: Chance> World<'_, C> {
    /// The claim for a request that leaves now. A new socket asks with its login.
    pub(super) fn claim(&mut self, who: usize, node: usize, ages: ClaimedAges) -> ServerClaim {
        let boot = self.servers.nodes[node].server.boot;
        if self.instances[who]
            .sighting
            .as_ref()
            .is_none_or(|last| (last.node, last.boot) != (node, Some(boot)))
        {
            self.ask_server(who, node);
        }
        let it = &self.instances[who];
        it.sighting.as_ref().expect("it has asked").sighting.claim(ages, it.local(self.now))
    }

    /// Asks the server and its shared record, before a request is repeated.
    pub(super) fn date_server(&mut self, who: usize, node: usize) {
        let sighting = self.ask_server(who, node).clone();
        let record = self.servers.nodes[node].server.share_sighting(self.now);
        let it = &mut self.instances[who];
        let dated = sighting.with_record(Some(record), it.local(self.now));
        it.sighting.as_mut().expect("it has asked").sighting = dated;
    }

    /// Asks the server after a win, and returns what becomes of the win if it does not count.
    pub(super) fn check_win(
        &mut self,
        packet: &Packet,
        operation: &LeaseOperation,
        reply: &ScriptReply,
    ) -> Option<Evaluation> {
        if !matches!(reply.answer, Answer::Won { .. }) || self.plan.bug == Some(Bug::WinNotChecked) {
            return None;
        }
        let change = self.ask_server(packet.who, packet.node).change_since(packet.claim.as_ref()?);
        reject_win(operation, reply, &Ok(change))
    }

    fn ask_server(&mut self, who: usize, node: usize) -> &Sighting {
        let server = &self.servers.nodes[node].server;
        let it = &mut self.instances[who];
        let earlier = it.sighting.as_ref().map(|last| &last.sighting);
        let sighting = Sighting::new(server.facts(self.now), earlier, it.local(self.now));
        &it.sighting.insert(SocketSighting { node, boot: Some(server.boot), sighting }).sighting
    }
}
