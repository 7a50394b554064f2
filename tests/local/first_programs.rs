//! The library accepts what people pass first.

use std::sync::Arc;

use harness::electors::{follows, leads};
use taskrunner::election::{Elector, MemoryStore, RedisStore, Role, WorkResult};
use taskrunner::runner::TaskRunner;

#[test]
fn electors_that_borrow_a_memory_store_share_it() -> WorkResult {
    let store = MemoryStore::new();
    let first = Elector::builder(&store, "job").start()?;
    leads(&first);
    assert_eq!(follows(&Elector::builder(&store, "job").start()?), first.id());
    Ok(())
}

#[test]
fn a_client_in_an_arc_is_a_store() -> WorkResult {
    // Nothing here connects.
    let client = Arc::new(redis::Client::open("redis://127.0.0.1:1/3")?);
    Elector::builder(&client, "job").validate()?;
    Elector::builder(Arc::clone(&client), "job").validate()?;
    // The compiler must still infer this one.
    Elector::builder(client.as_ref(), "job").validate()?;
    TaskRunner::builder(Arc::clone(&client), "shop").for_test()?;

    let expected = format!("{:?}", RedisStore::try_from(&*client)?);
    assert_eq!(format!("{:?}", RedisStore::try_from(client)?), expected);
    Ok(())
}

#[test]
fn a_role_can_be_printed() {
    let roles = [Role::Follower, Role::Leader, Role::Releasing, Role::Stopped];
    assert_eq!(roles.map(|role| format!("{role:7}")), ["follower", "leader ", "releasing", "stopped"]);
}
