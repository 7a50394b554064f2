//! URLs that are accepted, and the errors for the others.

use super::*;
use crate::redis::Credentials;

#[test]
fn good_urls_are_read() {
    let tcp = |host: &str, port| Address::Tcp { host: host.to_owned(), port };
    let unix = |path: &str| Address::Unix(path.into());
    for (url, address, username, password, database) in [
        ("redis://127.0.0.1/", tcp("127.0.0.1", 6379), None, None, 0),
        ("redis://localhost", tcp("localhost", 6379), None, None, 0),
        (" valkey://h:7000/3\n", tcp("h", 7000), None, None, 3),
        ("redis://h/1?family=0", tcp("h", 6379), None, None, 1),
        ("redis://h/1?family=6", tcp("h", 6379), None, None, 1),
        ("\u{feff}redis://h/1?\r\n", tcp("h", 6379), None, None, 1),
        ("redis://h?db=3&protocol=resp3&ssl=False", tcp("h", 6379), None, None, 3),
        ("redis://:a'=+@$\"@h/3?db=3", tcp("h", 6379), None, Some("a'=+@$\""), 3),
        ("unix:///s?protocol=3&pass=a@b'", unix("/s"), None, Some("a@b'"), 0),
        ("tcp://:p@h:7/2?timeout=5&pool_size=10", tcp("h", 7), None, Some("p"), 2),
        (
            "redis://h?socket_timeout=0.5&max_connections=9&decode_responses=True",
            tcp("h", 6379),
            None,
            None,
            0,
        ),
        ("redis+socket:///s?db=2&socket_timeout=5", unix("/s"), None, None, 2),
        ("REDIS://h", tcp("h", 6379), None, None, 0),
        ("redis://[::1]:7/", tcp("::1", 7), None, None, 0),
        ("redis://:p%40ss@h", tcp("h", 6379), None, Some("p@ss"), 0),
        ("redis://us%2Fer:p,ss@h/2", tcp("h", 6379), Some("us/er"), Some("p,ss"), 2),
        ("redis://user@h", tcp("h", 6379), Some("user"), Some(""), 0),
        ("unix:///run/redis.sock", unix("/run/redis.sock"), None, None, 0),
        ("redis+unix:///run/r.sock?db=4&user=u&pass=p%26", unix("/run/r.sock"), Some("u"), Some("p&"), 4),
        ("valkey+unix:///run/r%20s.sock", unix("/run/r s.sock"), None, None, 0),
    ] {
        let server = Server::parse(url, PORT).unwrap_or_else(|e| panic!("{url}: {e}"));
        assert_eq!(server.address, address, "{url}");
        let credentials = password.map(|password| Credentials::new(username, password));
        assert_eq!((server.credentials, server.database), (credentials, database), "{url}");
    }
}

#[test]
fn a_server_is_ephemeral_only_if_its_url_says_so() {
    let is_ephemeral = |url: &str| Server::parse(url, PORT).map(|server| server.is_ephemeral).ok();
    for url in ["redis://h?db=1", "unix:///s?db=1"] {
        assert_eq!(is_ephemeral(url), Some(false), "{url}");
        for (value, expected) in [("true", Some(true)), ("False", Some(false)), ("yes", None), ("", None)] {
            assert_eq!(is_ephemeral(&format!("{url}&ephemeral={value}")), expected, "{url}, {value}");
        }
    }
}

#[test]
fn tls_is_asked_for_by_the_scheme() {
    for (url, tls) in [("rediss://u:p@h/2", true), ("Valkeys://u:p@h/2", true), ("redis://u:p@h/2", false)] {
        match Server::parse(url, PORT) {
            Ok(server) => assert_eq!((server.tls, server.database), (tls, 2), "{url}"),
            Err(error) => {
                let named = error.to_string().contains("feature `tls`");
                assert!(tls && named && cfg!(not(feature = "tls")), "{url}: {error}");
            }
        }
    }
}

#[test]
#[cfg(feature = "tls")]
fn tls_is_asked_for_by_the_scheme_of_several_hosts_too() {
    let Ok(Url::Cluster(nodes)) = Url::parse("rediss-cluster://a,b") else { panic!("nodes") };
    assert!(nodes.iter().all(|node| node.tls));
    let Ok(Url::Sentinel { sentinels, server, .. }) = Url::parse("valkeys+sentinel://a,b/m") else {
        panic!("Sentinels")
    };
    assert!(server.tls && sentinels.iter().all(|sentinel| sentinel.tls));
}

#[test]
#[cfg(feature = "tls")]
fn only_an_explicit_opt_out_turns_verification_off() {
    use crate::redis::Endpoint;

    for base in ["rediss://:%23insecure@h", "rediss-cluster://a,b/", "rediss-sentinel://a,b/insecure"] {
        for (options, insecure) in [
            ("", false),
            ("?ssl_cert_reqs=required", false),
            ("?ssl_cert_reqs=CERT_OPTIONAL&ssl=true", false),
            ("?ssl_cert_reqs=none", true),
            ("?ssl_cert_reqs=CERT_NONE", true),
            ("?protocol=3#insecure", true),
        ] {
            let server = Endpoint::parse(&format!("{base}{options}")).expect(options).server;
            assert_eq!((server.tls, server.insecure), (true, insecure), "{base}{options}");
        }
    }
    let mixed = ["rediss://a#insecure", "rediss://b"];
    for result in [Endpoint::cluster(mixed), Endpoint::sentinel(mixed, "m")] {
        assert!(result.expect_err("they disagree").contains("verification off"));
    }
}

#[test]
fn a_url_of_several_hosts_is_one_of_each() {
    let shown = |targets: &[Server]| {
        let login = |server: &Server| (server.credentials.clone(), server.database, server.tls);
        let addresses: Vec<_> = targets.iter().map(|server| server.address.to_string()).collect();
        (addresses.join(" "), login(&targets[0]))
    };
    let login = |user, password, database| (Some(Credentials::new(Some(user), password)), database, false);
    for url in [
        "redis-cluster://u:p,@a,b:7000,[::1],[::2]:7",
        "redis-cluster://u:p,@a, b:7000, [::1], [::2]:7?protocol=2",
        "VALKEY+CLUSTER://u:p%2C@a,b:7000,[::1],[::2]:7/0",
    ] {
        let Ok(Url::Cluster(nodes)) = Url::parse(url) else { panic!("{url}") };
        let addresses = "a:6379 b:7000 [::1]:6379 [::2]:7".to_owned();
        assert_eq!(shown(&nodes), (addresses, login("u", "p,", 0)), "{url}");
    }
    for (url, database) in
        [("redis-sentinel://u:p@a,b:7/my.master", 0), (" redis+sentinel://u:p@a:26379,b:7/my.master/3 ", 3)]
    {
        let Ok(Url::Sentinel { sentinels, primary, server }) = Url::parse(url) else { panic!("{url}") };
        assert_eq!(shown(&sentinels), ("a:26379 b:7".to_owned(), (None, database, false)), "{url}");
        assert_eq!(shown(&[server]).1, login("u", "p", database), "{url}");
        assert_eq!(primary, "my.master", "{url}");
    }
}

#[test]
fn bad_urls_are_refused_with_what_is_wrong_and_without_the_password() {
    let long = format!("unix:///{}?pass=hunter2", "x".repeat(200));
    for (url, what) in [
        ("", "is empty"),
        (" ", "is empty"),
        ("hunter2@h:6379", "no scheme"),
        ("127.0.0.1:6379", "no scheme"),
        ("http://u:hunter2@h", "unknown scheme"),
        ("hunter2://h", "unknown scheme"),
        ("rediss://u:hunter2@h#insecur", "fragment"),
        ("rediss://u:hunter2@h#insecure?db=1", "must come last"),
        ("rediss://u:hunter2@h?ssl_cert_reqs=required#insecure", "both"),
        ("rediss://u:hunter2@h?ssl_cert_reqs=required&ssl_cert_reqs=none", "twice"),
        ("rediss://u:hunter2@h?ssl_cert_reqs=", "required or none"),
        ("rediss://u:hunter2@h?ssl_ca_certs=ca.pem", "--tls-ca"),
        ("rediss://:hunter2#insecure@h", "percent-encode the password"),
        ("redis://u:hunter2@h?ssl_cert_reqs=required", "does not use TLS"),
        ("redis://u:hunter2@h?ssl=true", "begin it with rediss"),
        ("redis://h?password=hunter2", "before the host"),
        ("redis://h?sentinel_password=hunter2", "belongs in a redis-sentinel://"),
        ("redis-sentinel://h/m?sentinel_username=hunter2", "without a sentinel_password"),
        ("redis-sentinel://h/m?sentinel_password=hunter2%ff", "not UTF-8"),
        ("redis://:hun/ter2@h", "percent-encode the password"),
        ("redis://:hun?ter2@h", "percent-encode the password"),
        ("redis-cluster://:a@hunter2/1@h", "percent-encode the password"),
        ("\"redis://:hunter2@h\"", "quotes"),
        ("'redis-cluster://:hunter2@h'", "quotes"),
        ("“unix:///s?pass=hunter2”", "quotes"),
        ("redis://:hunter2@h\"", "quotes"),
        ("${REDIS_URL}", "not expanded"),
        ("REDIS_URL=redis://:hunter2@h", "text before its scheme"),
        ("redis-cli --tls -u redis://:hunter2@h", "text before its scheme"),
        ("redis://rediss://:hunter2@h", "two schemes"),
        ("https://h", "REST"),
        ("h:6380,password=hunter2,ssl=True", "rediss://:KEY@HOST:PORT"),
        ("redis-cluster://h:6380,password=hunter2", "setting among its hosts"),
        ("redis://:hunter2@::1:26379", "brackets"),
        ("rediss://u:hunter2@a:1,b:2", "several hosts"),
        ("valkeys://u:hunter2@", "no host"),
        ("redis://u:hunter2@a:1,b:2", "several hosts"),
        ("redis-cluster://u:hunter2@", "no host"),
        ("redis-cluster://u:hunter2@h,", "no host"),
        ("redis-cluster://u:hunter2@h,:7", "no host"),
        ("redis-cluster://u:hunter2@h:1,h:0", "port 0"),
        ("redis-cluster://u:hunter2@h/x", "cannot be parsed"),
        ("redis://u:hunter2@h?family=5", "0, 4 or 6"),
        ("redis-cluster://u:hunter2@h?x=1", "unknown parameter"),
        ("tcp://u:hunter2@h?timeout=5&use_tls=1", "unknown parameter"),
        ("tcp://u:hunter2@h?ssl=true", "begin it with rediss"),
        ("redis+socket:///s?virtual_host=2&pass=hunter2", "unknown parameter"),
        ("redis-cluster:u:hunter2@h", "no scheme"),
        ("unix-cluster:///s?pass=hunter2", "unknown scheme"),
        ("redis-clusters://u:hunter2@h", "unknown scheme"),
        ("redis-sentinel://u:hunter2@h", "name the primary"),
        ("redis+sentinel://u:hunter2@h/", "name the primary"),
        ("redis-sentinel://u:hunter2@h//0", "name the primary"),
        ("redis-sentinel://u:hunter2@h/my%20primary", "name the primary"),
        ("redis-sentinel://u:hun/ter2@h/mymaster", "percent-encode the password"),
        ("redis-sentinel://u:hunter2@/mymaster", "no host"),
        ("redis-sentinel://u:hunter2@h/mymaster/-1", "negative"),
        ("redis-sentinel://u:hunter2@h/mymaster/0/1", "cannot be parsed"),
        ("redis-sentinel://u:hunter2@h/mymaster#0", "fragment"),
        ("redis://", "no host"),
        ("redis:///0", "no host"),
        ("redis://u:hunter2@/0", "no host"),
        ("redis://u:hunter2@:6379", "no host"),
        ("redis://u:hunter2@h/-1", "negative"),
        ("redis://u:hunter2@h/99999999999", "too large"),
        ("redis://u:hunter2@h/2147483648", "too large"),
        ("redis://u:hunter2@h:0", "port 0"),
        ("redis://u:hunter2@h/x", "cannot be parsed"),
        ("redis://u:hunter2@h:port", "cannot be parsed"),
        ("redis://u:hun/ter2@h", "cannot be parsed"),
        ("redis://u:hunter2%ff@h", "cannot be parsed"),
        ("redis://u:hunter2\tx@h", "control character"),
        ("unix:///run/s?pass=hunter2\nx", "control character"),
        ("redis://u:hunter2@h?protocol=hunter2", "resp2 or resp3"),
        ("redis://u:hunter2@h/0?db=3", "two different databases"),
        ("redis://u:hunter2@h?db=-1", "not a database number"),
        ("redis://u:hunter2@h/0#insecure", "does not use TLS"),
        ("redis://u:hun#ter2@h", "percent-encode the password"),
        ("unix:///run/s?database=3&pass=hunter2", "db, ephemeral, user, pass and protocol"),
        ("unix:///run/s?pass=hunter2&", "db, ephemeral, user, pass and protocol"),
        ("unix:///run/s?pass=hunter2#db", "fragment"),
        ("redis://0.0.0.0", "wildcard"),
        ("unix://", "no socket path"),
        ("unix:///?pass=hunter2", "no socket path"),
        ("unix://run/redis.sock?pass=hunter2", "three slashes"),
        ("unix:///run/s?db=-1&pass=hunter2", "negative"),
        (&long, "longer than"),
    ] {
        // Without the feature nothing else is said of a URL that asks for TLS.
        let asks_for_tls = ["rediss", "valkeys"].iter().any(|scheme| url.starts_with(scheme));
        let what = if asks_for_tls && cfg!(not(feature = "tls")) { "the feature `tls`" } else { what };
        let error = Url::parse(url).err().unwrap_or_else(|| panic!("{url} was taken"));
        let shown = format!("{error} {error:?}");
        assert!(shown.contains(what), "{url}: {shown}");
        assert!(shown.contains("redis://user:password@host:6379/0"), "{url}: {shown}");
        assert!(!shown.contains("hunter2") && !shown.contains("ter2"), "{url}: {shown}");
    }
}
