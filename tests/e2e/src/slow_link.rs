//! A slow link to a server, for clients that must not take it for a dead one.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::thread;
use std::time::Duration;

/// Interval between the chunks that a throttled connection forwards.
const TICK: Duration = Duration::from_millis(50);

/// Listens on a local port and forwards to `server` at `bytes_a_second` per connection. Replies
/// return at full speed. Runs until this process exits.
pub fn to(server: &str, bytes_a_second: usize) -> u16 {
    relay(server, bytes_a_second, |client, server| (client, server))
}

/// Like [`to`], but throttles the replies instead.
pub fn from(server: &str, bytes_a_second: usize) -> u16 {
    relay(server, bytes_a_second, |client, server| (server, client))
}

/// Maps (client, server) to the (sender, receiver) of the throttled direction.
type Direction = fn(TcpStream, TcpStream) -> (TcpStream, TcpStream);

fn relay(server: &str, bytes_a_second: usize, slow: Direction) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let port = listener.local_addr().expect("it listens").port();
    let server = server.to_owned();
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            // If the server is down, drop the client, as a direct connection would fail too.
            let Ok(server) = TcpStream::connect(&server) else { continue };
            let (sender, receiver) = slow(client, server);
            let back = (both(&receiver), both(&sender));
            thread::spawn(move || pass(back.0, back.1, 64 << 10, Duration::ZERO));
            let helping = bytes_a_second / (1000 / TICK.as_millis() as usize);
            thread::spawn(move || pass(sender, receiver, helping, TICK));
        }
    });
    port
}

fn both(stream: &TcpStream) -> TcpStream {
    stream.try_clone().expect("a descriptor more")
}

fn pass(mut from: TcpStream, mut to: TcpStream, helping: usize, every: Duration) {
    let mut bytes = vec![0; helping];
    while let Ok(count @ 1..) = from.read(&mut bytes) {
        if to.write_all(&bytes[..count]).is_err() {
            break;
        }
        thread::sleep(every.mul_f64(count as f64 / helping as f64));
    }
    // One side has closed: close the other too.
    let _ = (from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both));
}
