//! The recipes for `ureq` and `tiny_http`.

use std::sync::Arc;

use recipes::request::long_poll;
use recipes::server::serve;
use servers::{CAP, rounds};
use taskrunner::crossbeam_channel::{Receiver, unbounded};
use taskrunner::election::Elector;
use tiny_http::{Request, Response, Server};

use crate::{start, stop_cleanly};

/// A server and its URL.
fn bind() -> (Server, String) {
    let server = Server::http("127.0.0.1:0").expect("a free port");
    let url = format!("http://{}/", server.server_addr());
    (server, url)
}

fn next_request(server: &Server) -> Request {
    server.recv_timeout(CAP).expect("it listens").expect("a request")
}

fn start_polling(url: String) -> (Elector, Receiver<String>) {
    let (handle, handled) = unbounded();
    (start(move |leadership| long_poll(&url, &leadership, |body| _ = handle.send(body))), handled)
}

/// The request's timeout is longer than the grace period, so waiting for it would fail the stop.
#[test]
fn a_stop_does_not_wait_for_an_unanswered_request() {
    let (server, url) = bind();
    let (elector, handled) = start_polling(url);
    next_request(&server).respond(Response::from_string("news")).expect("the client waits");
    assert_eq!(handled.recv_timeout(CAP).as_deref(), Ok("news"));

    let _unanswered = next_request(&server);
    stop_cleanly(&elector);
}

#[test]
fn a_failed_request_fails_the_job() {
    let (server, url) = bind();
    let (elector, _handled) = start_polling(url);
    let errors = elector.on_error();
    next_request(&server).respond(Response::empty(503)).expect("the client waits");
    let error = errors.recv_timeout(CAP).expect("the job fails");
    assert!(error.to_string().contains("503"), "{error}");
}

#[test]
fn the_server_answers_in_every_term_in_spite_of_spare_wake_ups() {
    let (server, url) = bind();
    let server = Arc::new(server);
    let agent = ureq::Agent::config_builder().timeout_global(Some(CAP)).build().new_agent();
    for _ in 0..rounds(200, 20) {
        let shared = Arc::clone(&server);
        let elector = start(move |leadership| serve(&shared, &leadership));
        let response = agent.get(&url).call().expect("the leader answers");
        assert_eq!(response.into_body().read_to_string().expect("a body"), "hello");
        stop_cleanly(&elector);

        // Stands for an interrupt that came just after its call had got a request.
        server.unblock();
    }
}
