use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use tokio::sync::oneshot;

use crate::Env;
use crate::spawn::OwnedTask;

pub async fn all(env: &Env) {
    detached(env).await;
    aborted(env).await;
}

/// A task keeps running after its handle is dropped.
pub async fn detached(env: &Env) {
    let (sender, receiver) = oneshot::channel();
    let pause = env.sleep(Duration::from_millis(2));
    drop(env.spawn(async move {
        pause.await;
        sender.send(7).expect("the check waits for it");
    }));
    assert_eq!(receiver.await, Ok(7), "a detached task ended early");
}

/// Dropping an [`OwnedTask`] aborts the task: its state is dropped and it never resumes.
pub async fn aborted(env: &Env) {
    let went_on = Rc::new(Cell::new(false));
    let (held, ended) = oneshot::channel::<()>();
    let (pause, flag) = (env.sleep(Duration::from_hours(1)), went_on.clone());
    let task = OwnedTask(env.spawn(async move {
        pause.await;
        flag.set(true);
        drop(held);
    }));
    env.sleep(Duration::from_millis(1)).await;
    assert!(!task.0.is_finished(), "a task that sleeps has ended");
    drop(task);
    assert!(ended.await.is_err(), "what an aborted task owned is dropped");
    assert!(!went_on.get(), "an aborted task ran on");
}
