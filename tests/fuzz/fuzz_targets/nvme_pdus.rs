//! An NVMe/TCP host's admin or I/O queue: authentication, well-formed commands, any commands,
//! damaged PDUs and arbitrary bytes, cut and completed in any order.
#![no_main]

#[path = "../../../nvme-tcp/tests/target/mod.rs"]
mod target;

use arbitrary::Arbitrary;
use ballast_nvme_tcp::authentication::Challenge;
use ballast_nvme_tcp::host::{Habits, HostQueue, Request};
use ballast_nvme_tcp::wire::Digests;
use ballast_nvme_tcp::{Connect, SessionError};
use libfuzzer_sys::fuzz_target;
use target::{CONTROLLER, RESPONSE, Target};

#[derive(Arbitrary, Debug)]
struct Input {
    is_admin: bool,
    is_open: bool,
    is_locked: bool,
    has_flow_control: bool,
    digests: (bool, bool),
    in_capsule_max: u16,
    piece_max: u16,
    steps: Vec<Step>,
}

#[derive(Arbitrary, Debug)]
enum Step {
    Read(u16, u8),
    Write(u16, u8),
    Trim(u16, u16),
    Enable(bool),
    Log(u8, u8),
    Negotiate,
    Fetch,
    Reply(bool),
    Success,
    Message(Vec<u8>),
    Any {
        opcode: u8,
        namespace: u32,
        dwords: [u32; 4],
        length: u16,
        has_data: bool,
    },
    /// Changes a byte that is not sent yet.
    Damage(u16, u8),
    Bytes(Vec<u8>),
    Send(u16),
    Complete(u8),
    Answers,
    Open,
}

fn request(step: &Step) -> Option<Request> {
    Some(match *step {
        Step::Read(start, count) => Request::read(start.into(), u32::from(count % 8) + 1),
        Step::Write(start, count) => {
            Request::write(start.into(), vec![count; 4096 * (usize::from(count % 3) + 1)].into())
        }
        Step::Trim(start, count) => Request::trim(&[(start.into(), count.into())]),
        Step::Enable(is_enabled) => Request::enable(is_enabled),
        Step::Log(page, dwords) => Request::log(page, 4 * (usize::from(dwords) + 1)),
        Step::Negotiate => Request::negotiate(1),
        Step::Fetch => Request::authentication_message(),
        Step::Reply(is_mutual) => Request::reply(
            1,
            RESPONSE,
            is_mutual.then_some(Challenge { value: [8; 32], sequence: 1 }),
        ),
        Step::Success => Request::success(1),
        Step::Message(ref bytes) => Request::authenticate(bytes.clone()),
        Step::Any { opcode, namespace, dwords, length, has_data } => {
            let request = Request::new(opcode, namespace, &dwords, length.into());
            if has_data {
                request.with_data(vec![1; usize::from(length % 8193)].into())
            } else {
                request
            }
        }
        _ => return None,
    })
}

fuzz_target!(|input: Input| {
    let mut host = HostQueue::new(Habits {
        digests: Digests { header: input.digests.0, data: input.digests.1 },
        in_capsule_max: input.in_capsule_max.into(),
        piece_max: usize::from(input.piece_max) + 512,
    });
    let (name, controller) = (String::from("nqn.any"), (!input.is_admin).then_some(CONTROLLER));
    let connect =
        Connect { subsystem: name.clone(), host: name, controller, keep_alive: Default::default() };
    host.submit(Request::connect(&connect, input.has_flow_control));
    let (mut target, mut is_damaged) = (Target::new(), false);
    (target.is_open, target.is_locked) = (input.is_open, input.is_locked);
    let end = [Step::Send(u16::MAX), Step::Complete(0), Step::Answers];
    for step in input.steps.iter().take(100).chain(end.iter().cycle().take(12)) {
        match step {
            Step::Damage(at, byte) if !host.output.is_empty() => {
                let at = usize::from(*at) % host.output.len();
                (host.output[at], is_damaged) = (*byte, true);
            }
            Step::Bytes(bytes) => {
                host.output.extend_from_slice(bytes);
                is_damaged = true;
            }
            Step::Send(most) => {
                let mut rest = &host.output[..];
                target.receive(&mut rest, usize::from(*most) + 1);
                let taken = host.output.len() - rest.len();
                drop(host.output.split_to(taken));
            }
            Step::Complete(nth) => _ = target.complete(usize::from(*nth)),
            Step::Answers => {
                host.input.extend_from_slice(&target.sent());
                let outcome =
                    std::iter::from_fn(|| host.next_completion().transpose()).find(Result::is_err);
                let early = Some(SessionError::Sequence("data before the authentication"));
                let may_end = is_damaged || (target.is_locked && target.error == early);
                assert!(may_end || (outcome.is_none() && target.error.is_none()), "{outcome:?}");
            }
            Step::Open => target.is_open = true,
            step => request(step).into_iter().for_each(|request| _ = host.submit(request)),
        }
    }
});
