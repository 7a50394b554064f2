//! Standbys on the dashboard's pages.

use harness::Server;
use harness::dashboard::Dashboard;
use harness::electors::{leads, long_lease};

use crate::election::standbys::ODD;

#[test]
fn standbys_are_counted_on_the_overview_and_listed_as_text_on_the_election_page() {
    let server = Server::start();
    let dashboard = Dashboard::start(&server.url(), None, &[]);
    let leader = long_lease(&server.url(), "api").start().expect("good options");
    leads(&leader);
    dashboard.shows("/election?group=api", &["No standby is known.", "Go instances cannot be counted"]);

    let _standby =
        long_lease(&server.url(), "api").name("<b>web").metadata(ODD).start().expect("good options");
    let page = dashboard.shows("/election?group=api", &[">&#60;b&#62;web<", "1 2 &#60;script&#62;"]);
    assert!(!page.text.contains("<b>web") && !page.text.contains("2 <script>"), "{}", page.text);
    dashboard.shows("/", &["data-label=\"Standbys\">1<"]);
    dashboard.shows("/metrics", &["taskrunner_group_standbys{name=\"api\"} 1"]);
}

#[test]
fn a_resignation_promises_a_successor_only_if_there_is_a_standby() {
    let server = Server::start();
    let dashboard = Dashboard::start(&server.url(), None, &["--allow-changes"]);
    let leader = long_lease(&server.url(), "api").start().expect("good options");
    leads(&leader);
    dashboard.shows("/resign?group=api", &["No standby is known"]);

    let _standby = long_lease(&server.url(), "api").start().expect("good options");
    dashboard.shows("/resign?group=api", &["another instance can take over"]);
}
