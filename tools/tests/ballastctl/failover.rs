//! How the client fails over between endpoints.

use std::io::{Read, Write};
use std::net::TcpListener;
use std::time::{Duration, Instant};

use ballast_api::v1::admin_server::Admin;
use ballast_api::{Client, EndpointError, v1};
use tonic::{Code, Request, Response, Status};

use crate::ballastctl;
use crate::fixture::Node;

/// An address where nobody listens: bound once, so that it was free, then closed.
fn nobody() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    format!("http://{}", listener.local_addr().unwrap())
}

#[test]
fn the_next_node_is_asked_when_one_is_away_or_has_no_quorum() {
    let (node, lonely) = (Node::start(), Node::without_quorum());
    for first in [nobody(), lonely.url()] {
        let run = ballastctl(&format!("{first},{}", node.url()), "volume create db --size 1GiB");
        assert_eq!(run.code, 0, "{}", run.err);
    }
}

#[test]
fn when_none_answers_each_is_named() {
    let (nobody, lonely) = (nobody(), Node::without_quorum());
    let run = ballastctl(&format!("{nobody},{}", lonely.url()), "volume list");
    assert_eq!((run.code, run.out.as_str()), (1, ""));
    for part in [&nobody, "refused", &lonely.url(), "no leader", "try again"] {
        assert!(run.err.contains(part), "{part} is not in {}", run.err);
    }
    let has_cause_first = run.err.find("no leader") < run.err.find("refused");
    assert!(has_cause_first && !run.err.contains("ballastd runs"), "{}", run.err);
}

fn on_runtime<F: Future>(work: F) -> F::Output {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(work)
}

#[test]
fn a_node_that_hangs_is_left_after_the_time_limit() {
    // Accepts into its backlog and never answers, as a stopped process does.
    let hangs = TcpListener::bind("127.0.0.1:0").unwrap();
    let hanging = format!("http://{}", hangs.local_addr().unwrap());
    let node = Node::start();
    on_runtime(async {
        let client = Client::new([&hanging]).unwrap().with_call_timeout(Duration::from_millis(100));
        let status = client.get_status(v1::GetStatusRequest {}).await.unwrap_err();
        assert_eq!(status.code(), Code::Unavailable);
        assert!(status.message().contains(": request timed out"), "{}", status.message());

        let client = Client::new([hanging, node.url()]).unwrap();
        let client = client.with_call_timeout(Duration::from_secs(3));
        client.get_status(v1::GetStatusRequest {}).await.unwrap();
    });
}

#[test]
fn a_node_that_hangs_is_left_long_before_a_long_time_limit() {
    let hangs = TcpListener::bind("127.0.0.1:0").unwrap();
    let hanging = format!("http://{}", hangs.local_addr().unwrap());
    let node = Node::start();
    on_runtime(async {
        let client = Client::new([hanging, node.url()]).unwrap();
        let client = client.with_call_timeout(Duration::from_hours(1));
        let answer = tokio::time::timeout(Duration::from_mins(1), async {
            client.get_status(v1::GetStatusRequest {}).await
        });
        answer.await.expect("it is left").unwrap();
    });
}

#[test]
fn a_node_that_used_up_a_deadline_is_not_asked_first_again() {
    let hangs = TcpListener::bind("127.0.0.1:0").unwrap();
    let hanging = format!("http://{}", hangs.local_addr().unwrap());
    let node = Node::start();
    on_runtime(async {
        let client = Client::new([hanging, node.url()]).unwrap();
        let ask = async |time| {
            let client = client.clone().with_deadline(Instant::now() + time);
            client.get_status(v1::GetStatusRequest {}).await
        };
        ask(Duration::from_millis(100)).await.unwrap_err();
        // Less than the client needs to find a connection dead.
        ask(Duration::from_secs(4)).await.unwrap();
    });
}

#[test]
fn the_time_limit_is_that_of_the_command_however_many_nodes_hang() {
    let hang: Vec<TcpListener> =
        (0..3).map(|_| TcpListener::bind("127.0.0.1:0").unwrap()).collect();
    let urls: Vec<String> =
        hang.iter().map(|it| format!("http://{}", it.local_addr().unwrap())).collect();
    let start = Instant::now();
    let run = ballastctl(&urls.join(","), "status --timeout 2");
    // A separate timeout per node would take 6 s.
    assert!(start.elapsed() < Duration::from_secs(5), "{:?}", start.elapsed());
    assert_eq!((run.code, run.out.as_str()), (1, ""));
    for part in [": request timed out", "not tried because", "may have taken effect"] {
        assert!(run.err.contains(part), "{part} is not in {}", run.err);
    }
    assert!(urls.iter().all(|url| run.err.contains(url)), "{}", run.err);
}

/// Starts a server that sends `says` to each client and hangs up after its first read.
fn stranger(says: &'static [u8]) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = stream.unwrap();
            // The client may have disconnected already.
            let _ = stream.write_all(says).and_then(|()| stream.read(&mut [0; 4]).map(drop));
        }
    });
    url
}

#[test]
fn an_endpoint_that_is_not_an_admin_port_is_diagnosed() {
    let (nbd, web) = (stranger(b"NBDMAGICIHAVEOPT\0\x03"), stranger(b"HTTP/1.1 405 No\r\n\r\n"));
    for (url, says) in
        [(&nbd, "this address is an NBD server"), (&web, "this address is a web server")]
    {
        let start = Instant::now();
        let run = ballastctl(url, "status");
        assert_eq!((run.code, run.out.as_str()), (1, ""));
        let told = run.err.contains(&format!("{url}: {says}")) && run.err.contains("listen.grpc");
        assert!(told, "{}", run.err);
        assert!(start.elapsed() < Duration::from_secs(10), "{:?}", start.elapsed());
    }
    let node = Node::start();
    let run = ballastctl(&format!("{nbd},{}", node.url()), "status");
    assert_eq!(run.code, 0, "the next one is asked: {}", run.err);
}

#[test]
fn a_refusal_is_an_answer() {
    let (first, second) = (Node::start(), Node::start());
    on_runtime(async {
        let client = Client::new([first.url(), second.url()]).unwrap();
        let request = v1::GetVolumeRequest { volume: "nothing".to_owned(), fresh: false };
        let status = client.get_volume(request).await.unwrap_err();
        assert_eq!(status.code(), Code::NotFound);
    });
}

#[test]
fn a_node_that_stops_between_two_requests() {
    let (first, second) = (Node::start(), Node::start());
    on_runtime(async {
        let client = Client::new([first.url(), second.url()]).unwrap();
        client.health(v1::HealthRequest {}).await.unwrap();
        drop(first);
        client.health(v1::HealthRequest {}).await.unwrap();
    });
}

#[test]
fn endpoints() {
    on_runtime(async {
        for good in ["http://a:1", "a:1", "http://[::1]:7400/", " 10.0.0.1:7400 "] {
            assert!(Client::new([good]).is_ok(), "{good}");
        }
        for without_port in ["a", "http://a/", "[::1]"] {
            assert!(Client::new([without_port, "", " "]).is_ok(), "{without_port}");
        }
        for bad in ["http://", "a:", "::1", "http://a:0", "http://a:1/x", "ftp://a:1", "a b:1"] {
            let error = Client::new([bad]).err();
            assert_eq!(error, Some(EndpointError::Invalid(bad.to_owned())), "{bad}");
        }
        let tls = EndpointError::Tls("https://a:1".to_owned());
        assert_eq!(Client::new(["https://a:1"]).err(), Some(tls));
        assert_eq!(Client::new::<&str>([]).err(), Some(EndpointError::None));
    });
}

/// A node that has not joined yet.
struct Joining;

#[tonic::async_trait]
impl Admin for Joining {
    async fn get_status(
        &self,
        _: Request<v1::GetStatusRequest>,
    ) -> Result<Response<v1::GetStatusResponse>, Status> {
        let counts = Some(v1::Counts { nodes: 3, ..Default::default() });
        Ok(Response::new(v1::GetStatusResponse { counts, ..Default::default() }))
    }
}

#[test]
fn the_status_of_a_joining_node_does_not_look_like_an_empty_cluster() {
    let said = crate::done(&Node::serve(Joining), "status");
    assert!(said.contains("this node has not joined yet") && !said.contains("0 of 3"), "{said}");
}

/// A node that has been removed and still runs.
struct Removed;

#[tonic::async_trait]
impl Admin for Removed {
    async fn get_status(
        &self,
        _: Request<v1::GetStatusRequest>,
    ) -> Result<Response<v1::GetStatusResponse>, Status> {
        let (health, code) = (v1::ClusterHealth::Unavailable.into(), "node-refused".to_owned());
        Ok(Response::new(v1::GetStatusResponse {
            health,
            reasons: vec![v1::HealthReason { severity: health, code, ..Default::default() }],
            counts: Some(v1::Counts { nodes: 3, nodes_up: 1, ..Default::default() }),
            ..Default::default()
        }))
    }
}

#[test]
fn the_status_of_a_removed_node_is_shown_only_if_no_member_answers() {
    let (removed, member) = (Node::serve(Removed), Node::start());
    let said = ballastctl(&format!("{},{}", removed.url(), member.url()), "status").out;
    assert!(said.contains("degraded") && !said.contains("node-refused"), "{said}");
    let said = ballastctl(&format!("{},{}", removed.url(), nobody()), "status").out;
    assert!(said.contains("unavailable") && said.contains("node-refused"), "{said}");
}
