use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use super::together;
use crate::Env;

pub async fn all(env: &Env) {
    monotonic(env).await;
    sleep_order(env).await;
    random(env);
}

/// The clock never goes back, and a sleep lasts at least its duration by that clock.
pub async fn monotonic(env: &Env) {
    let mut last = env.now();
    for millis in [0, 1, 5, 20] {
        let asked = Duration::from_millis(millis);
        env.sleep(asked).await;
        let now = env.now();
        assert!(now >= last, "the monotonic clock went back");
        assert!(now.since(last) >= asked, "a sleep of {asked:?} took {:?}", now.since(last));
        last = now;
    }
    assert!(env.wall_ms() > 0, "the wall clock shows a time after 1970");
}

/// Sleeps wake in the order of their deadlines, not in the order they started.
pub async fn sleep_order(env: &Env) {
    let woken = Rc::new(RefCell::new(Vec::new()));
    let sleeps = [60_u64, 20, 40, 0].map(|millis| {
        let (env, woken) = (env.clone(), woken.clone());
        async move {
            env.sleep(Duration::from_millis(millis)).await;
            woken.borrow_mut().push(millis);
        }
    });
    together(env, sleeps.into()).await;
    assert_eq!(*woken.borrow(), [0, 20, 40, 60], "sleeps ended out of order");
}

/// Random numbers and ids do not repeat.
pub fn random(env: &Env) {
    let numbers: std::collections::BTreeSet<u64> = (0..100).map(|_| env.random_u64()).collect();
    assert_eq!(numbers.len(), 100, "100 random numbers of 64 bits repeat");
    assert_ne!(env.random_16(), env.random_16(), "two ids are equal");
}
