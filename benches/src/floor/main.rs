//! The floor: the least that a write with three durable copies costs on this machine.
//!
//! A yardstick, not a store. It does what no replicated write can skip: a host's socket, TCP to two
//! followers, a checksum per block and one durable write on each of three processes. It has no
//! reads, elections, map, recovery or cleaner. `benches/targets.py` starts it:
//!
//! ```text
//! floor follow LOG PORT
//! floor lead LOG SOCKET PORT PORT
//! ```

mod host;
mod round;

use std::io::{self, BufReader, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::fd::AsFd;
use std::os::unix::net::UnixListener;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use host::Host;
use round::{Log, Round};

fn main() -> io::Result<()> {
    let words = Vec::from_iter(std::env::args().skip(1));
    match Vec::from_iter(words.iter().map(String::as_str))[..] {
        ["follow", log, port] => follow(Log::create(log)?, port),
        ["lead", log, socket, one, other] => {
            let followers = [Follower::connect(one)?, Follower::connect(other)?];
            let mut leader = Leader { log: Log::create(log)?, followers, rounds: 0 };
            for stream in UnixListener::bind(socket)?.incoming() {
                // A session always ends in an error: at the latest, its host disconnects.
                let Err(ended) = Host::greet(stream?).and_then(|host| leader.serve(host));
                eprintln!("a session ended: {ended}");
            }
            Ok(())
        }
        _ => Err(io::Error::other("usage: floor follow LOG PORT | lead LOG SOCKET PORT PORT")),
    }
}

fn address(port: &str) -> io::Result<(Ipv4Addr, u16)> {
    Ok((Ipv4Addr::LOCALHOST, port.parse().map_err(io::Error::other)?))
}

/// Stores each round, and answers it with one byte.
fn follow(mut log: Log, port: &str) -> io::Result<()> {
    let listener = TcpListener::bind(address(port)?)?;
    println!("listening");
    let (leader, _) = listener.accept()?;
    leader.set_nodelay(true)?;
    let (mut input, mut round) = (BufReader::new(&leader), Round::new());
    loop {
        round.receive(&mut input)?;
        log.append(&round)?;
        (&leader).write_all(&[1])?;
    }
}

struct Follower {
    stream: TcpStream,
    /// Rounds that it has answered.
    stored: usize,
}

impl Follower {
    fn connect(port: &str) -> io::Result<Self> {
        let stream = TcpStream::connect(address(port)?)?;
        stream.set_nodelay(true)?;
        Ok(Self { stream, stored: 0 })
    }
}

struct Leader {
    log: Log,
    followers: [Follower; 2],
    rounds: usize,
}

impl Leader {
    /// One round at a time, with as many writes as the host has in flight.
    fn serve(&mut self, mut host: Host) -> io::Result<!> {
        let mut round = Round::new();
        loop {
            host.gather(&mut round)?;
            for follower in &mut self.followers {
                round.send(&mut follower.stream)?;
            }
            self.rounds += 1;
            self.log.append(&round)?;
            while self.followers.iter().all(|follower| follower.stored < self.rounds) {
                self.read_answers()?;
            }
            host.answer()?;
        }
    }

    fn read_answers(&mut self) -> io::Result<()> {
        let mut sockets =
            self.followers.each_ref().map(|it| PollFd::new(it.stream.as_fd(), PollFlags::POLLIN));
        poll(&mut sockets, PollTimeout::NONE)?;
        let ready = sockets.map(|socket| socket.any() == Some(true));
        for (follower, _) in self.followers.iter_mut().zip(ready).filter(|(_, ready)| *ready) {
            match follower.stream.read(&mut [0; 256])? {
                0 => return Err(io::Error::other("a follower has ended")),
                answers => follower.stored += answers,
            }
        }
        Ok(())
    }
}
