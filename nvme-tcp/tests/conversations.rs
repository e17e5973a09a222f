//! Conversations between the crate's host and its session, and the bytes that the specification
//! fixes.

mod target;

use std::time::Duration;

use ballast_block::IoError;
use ballast_nvme_tcp::authentication::{Challenge, REQUIRED};
use ballast_nvme_tcp::host::{Completion, Habits, HostQueue, Request};
use ballast_nvme_tcp::wire::Digests;
use ballast_nvme_tcp::{AnaState, Connect, SessionError, Status};
use ballast_session::{RequestMemory, Share};
use bytes::Bytes;

use self::target::{BLOCKS, CONTROLLER, RESPONSE, Target};

const BOTH: Digests = Digests { header: true, data: true };

struct Pair {
    host: HostQueue,
    target: Target,
    /// The most bytes that arrive at a time.
    piece: usize,
}

fn connect(controller: Option<u16>) -> Connect {
    let (subsystem, host) = ("nqn.subsystem".to_owned(), "nqn.host".to_owned());
    Connect { subsystem, host, controller, keep_alive: Duration::ZERO }
}

impl Pair {
    fn new(controller: Option<u16>, habits: Habits, has_flow_control: bool, piece: usize) -> Self {
        let mut pair = Self { host: HostQueue::new(habits), target: Target::new(), piece };
        let connected = pair.run(Request::connect(&connect(controller), has_flow_control));
        assert_eq!((connected.status, connected.result), (Status::SUCCESS, CONTROLLER.into()));
        pair
    }

    fn io(habits: Habits) -> Self {
        Self::new(Some(CONTROLLER), habits, true, usize::MAX)
    }

    fn admin() -> Self {
        let mut pair = Self::new(None, Habits::default(), true, usize::MAX);
        assert_eq!(pair.run(Request::keep_alive()).status, Status::OUT_OF_SEQUENCE);
        pair.run(Request::enable(true));
        pair
    }

    /// Lets both sides go on until neither can. Commands complete in reverse order.
    fn settle(&mut self) -> Result<Vec<Completion>, SessionError> {
        let mut completions = Vec::new();
        loop {
            let output = self.host.output.split();
            let mut input = &output[..];
            loop {
                while self.target.receive(&mut input, self.piece) {}
                while self.target.complete(self.target.done.len().wrapping_sub(1)) {}
                let sent = self.target.sent();
                if sent.is_empty() {
                    break;
                }
                self.host.input.extend_from_slice(&sent);
            }
            while let Some(completion) = self.host.next_completion()? {
                completions.push(completion);
            }
            if self.host.output.is_empty() {
                return Ok(completions);
            }
        }
    }

    fn run(&mut self, request: Request) -> Completion {
        self.host.submit(request);
        self.settle().unwrap().pop().expect("it is answered")
    }
}

fn pattern(seed: usize, blocks: usize) -> Bytes {
    (0..blocks * 4096).map(|at| (at / 7 + seed) as u8).collect()
}

#[test]
fn data_arrives_whole_however_it_is_framed_and_cut() {
    for variant in 0..32_usize {
        let bit = |number: usize| variant >> number & 1 == 1;
        let digests = Digests { header: bit(0), data: bit(1) };
        let habits = Habits {
            digests,
            in_capsule_max: if bit(2) { 4096 } else { 1 << 20 },
            piece_max: 5000,
        };
        let mut pair =
            Pair::new(Some(CONTROLLER), habits, bit(3), if bit(4) { 61 } else { usize::MAX });
        // All but the first wait for their R2T.
        let sizes = [1, 2, 3, 1, 2, 5, 2, 2, 9, 2, 2, 3, 2, 2];
        for (index, blocks) in sizes.into_iter().enumerate() {
            pair.host.submit(Request::write(10 * index as u64, pattern(index, blocks)));
        }
        let done = pair.settle().unwrap();
        assert!(
            done.len() == sizes.len() && done.iter().all(|done| done.status == Status::SUCCESS)
        );
        for (index, blocks) in sizes.into_iter().enumerate() {
            let read = pair.run(Request::read(10 * index as u64, blocks as u32 + 1)).data;
            assert!(
                read == [&pattern(index, blocks)[..], &[0; 4096]].concat(),
                "{variant} {index}"
            );
        }
        pair.run(Request::trim(&[(0, 11), (500, 0), (20, 1000)]));
        assert_eq!(pair.target.blocks.keys().collect::<Vec<_>>(), [&11]);
    }
}

#[test]
fn a_bad_command_is_refused_and_the_next_one_runs() {
    let mut pair = Pair::io(Habits { digests: BOTH, ..Habits::default() });
    let changed = |mut request: Request, at: usize, byte: u8| {
        request.command.0[at] = byte;
        request
    };
    for (request, status) in [
        (Request::read(BLOCKS, 1), Status::OUT_OF_RANGE),
        (Request::write(u64::MAX, pattern(0, 2)), Status::OUT_OF_RANGE),
        (Request::read(0, 257), Status::INVALID_FIELD),
        (Request::trim(&[(0, 1 << 20), (0, 1)]), Status::INVALID_FIELD),
        (changed(Request::write(0, pattern(0, 2)), 0, 0x05), Status::INVALID_OPCODE),
        (changed(Request::write(0, pattern(0, 2)), 48, 0), Status::INVALID_LENGTH),
        (changed(Request::write(0, pattern(0, 1)), 1, 0x41), Status::INVALID_FIELD),
        (changed(Request::read(0, 1), 4, 2), Status::INVALID_NAMESPACE),
        (changed(Request::trim(&[(0, 1)]), 40, 1), Status::INVALID_LENGTH),
    ] {
        assert_eq!(pair.run(request.clone()).status, status, "{:?}", request.command);
        assert_eq!(pair.run(Request::flush()).status, Status::SUCCESS);
    }
    pair.target.is_open = false;
    assert_eq!(pair.run(Request::write(0, pattern(0, 256))).status, Status::INACCESSIBLE);
    assert!(pair.target.blocks.is_empty());
}

#[test]
fn a_command_with_an_open_outcome_gets_no_answer_and_ends_the_session() {
    for error in [IoError::TimedOut, IoError::Fenced, IoError::ShuttingDown] {
        let mut pair = Pair::io(Habits::default());
        (0..2).for_each(|_| _ = pair.host.submit(Request::write(0, pattern(0, 1))));
        let mut input = &pair.host.output[..];
        while pair.target.receive(&mut input, usize::MAX) {}
        pair.target.done[0].1 = Err(error);
        while pair.target.complete(0) {}
        assert!(pair.target.session.is_over() && pair.target.sent().is_empty());
    }
}

#[test]
fn no_damaged_byte_of_a_write_gets_past_the_digests() {
    for at in (0..76).chain([76, 2000, 76 + 4096 + 3]) {
        let mut pair = Pair::io(Habits { digests: BOTH, ..Habits::default() });
        pair.host.submit(Request::write(0, pattern(0, 1)));
        pair.host.output[at] ^= 0x10;
        let status = match at {
            0 | 2 => Some(1),
            1..76 => Some(3),
            _ => None,
        };
        assert_eq!(pair.settle().err(), status.map(SessionError::Terminated), "byte {at}");
        assert!(pair.target.blocks.is_empty() && pair.target.error.is_some(), "byte {at}");
    }
}

#[test]
fn the_first_answers_have_the_bytes_that_linux_gets_from_its_own_target() {
    let (mut host, mut target) = (HostQueue::new(Habits::default()), Target::new());
    host.submit(Request::connect(&connect(None), true));
    assert_eq!(host.output[..12], [0, 0, 128, 0, 128, 0, 0, 0, 0, 0, 0, 0]);
    assert_eq!(host.output[128..141], [4, 0, 72, 72, 0x48, 4, 0, 0, 0x7f, 0x40, 0, 0, 1]);
    let mut input = &host.output[..];
    while target.receive(&mut input, 1) {}
    let sent = target.sent();
    assert_eq!(sent[..16], [1, 0, 128, 0, 128, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0x10, 0]);
    let response = [5, 0, 24, 0, 24, 0, 0, 0, 65, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0];
    assert_eq!(sent[128..], response);
}

#[test]
fn data_begins_where_the_host_wants_it() {
    let (mut host, target) = (HostQueue::new(Habits::default()), Target::new());
    host.output[10] = 31;
    let mut pair = Pair { host, target, piece: usize::MAX };
    pair.run(Request::connect(&connect(Some(CONTROLLER)), false));
    pair.host.submit(Request::read(0, 1));
    pair.target.receive(&mut &pair.host.output[..], usize::MAX);
    pair.target.complete(0);
    let sent = pair.target.sent();
    assert_eq!((&sent[..4], sent.len()), (&[7, 0x0c, 24, 128][..], 128 + 4096));
}

#[test]
fn an_event_waits_for_a_request_and_is_repeated_until_the_log_is_read() {
    let mut pair = Pair::admin();
    pair.target.controller.set_ana(AnaState::Optimized);
    pair.host.submit(Request::event());
    assert_eq!(pair.settle().unwrap(), [], "events are not allowed yet");
    assert!(pair.run(Request::allow_events()).is_ana_event());
    pair.target.controller.repeat_ana();
    assert!(pair.run(Request::event()).is_ana_event());
    assert_eq!(pair.run(Request::ana_log()).ana_state(), Some(AnaState::Optimized));
    pair.target.controller.repeat_ana();
    pair.target.controller.announce_namespace();
    assert_eq!(pair.run(Request::event()).result, 0x04_0002);
    assert_eq!(pair.run(Request::namespace()).size(), Some(BLOCKS * 4096));
    (0..4).for_each(|_| _ = pair.host.submit(Request::event()));
    assert_eq!(pair.run(Request::event()).status, Status::TOO_MANY_EVENTS);
}

#[test]
fn the_mandatory_features_are_read_and_keep_their_values() {
    let mut pair = Pair::admin();
    let get = |feature: u32, select: u32| Request::new(0x0a, 0, &[feature, select], 0);
    let set = |feature: u32, value: u32| Request::new(0x09, 0, &[feature, value], 0);
    let under = 1 << 20;
    for (feature, select, value) in
        [(1, 0, 7), (2, 0, 0), (4, 0, 0xffff), (4, under, under), (5, 0, 0), (0x0a, 0, 0)]
    {
        assert_eq!(pair.run(set(feature, value)).status, Status::SUCCESS, "{feature}");
        assert_eq!(pair.run(set(feature, value ^ 1)).status, Status::NOT_CHANGEABLE, "{feature}");
        let read = pair.run(get(feature, select));
        assert_eq!((read.status, read.result), (Status::SUCCESS, value.into()), "{feature}");
    }
    // A second sensor, and the interrupts that fabrics do not have.
    for request in [get(4, 1 << 16), get(8, 0), set(8, 0)] {
        assert_eq!(pair.run(request).status, Status::INVALID_FIELD);
    }
}

#[test]
fn an_unknown_admin_command_with_data_is_refused_and_the_queue_goes_on() {
    let mut pair = Pair::admin();
    let download = Request::new(0x11, 0, &[], 0).with_data(pattern(0, 2));
    assert_eq!(pair.run(download).status, Status::INVALID_OPCODE);
    assert_eq!(pair.run(Request::log(0x70, 1024)).status, Status::INVALID_LOG);
    assert_eq!(pair.run(Request::log(0x02, 2 << 20)).status, Status::INVALID_FIELD);
    assert_eq!(pair.run(Request::log(0x02, 8192)).data.len(), 8192);
}

#[test]
fn a_half_done_transfer_never_waits_for_shared_memory() {
    let memory = RequestMemory::new(32 << 20);
    let mut pair = Pair::io(Habits { in_capsule_max: 0, piece_max: 1 << 19, ..Habits::default() });
    pair.target.session.share(memory.clone());
    (0..2).for_each(|nth| _ = pair.host.submit(Request::write(256 * nth, pattern(1, 256))));
    pair.target.receive(&mut &pair.host.output.split()[..], usize::MAX);
    pair.host.input.extend_from_slice(&pair.target.sent());
    assert_eq!(pair.host.next_completion(), Ok(None));
    assert_eq!(pair.host.output.len(), 2 * 24 + (1 << 20), "one write is asked for");
    let second_half = pair.host.output.split_off(24 + (1 << 19));
    assert_eq!(pair.settle().unwrap(), []);
    let mut others = Share::new(memory.clone(), 0);
    assert!(others.grow((32 << 20) - memory.used()));
    pair.host.submit(Request::read(600, 256));
    pair.host.output.extend_from_slice(&second_half);
    assert_eq!(pair.settle().unwrap().len(), 3);
}

#[test]
fn reads_and_writes_are_charged_whole_buffers() {
    for request in [Request::read(0, 33), Request::write(0, pattern(1, 33))] {
        let memory = RequestMemory::new(32 << 20);
        let mut pair = Pair::io(Habits { in_capsule_max: 0, ..Habits::default() });
        pair.target.session.share(memory.clone());
        pair.host.submit(request);
        while pair.target.done.is_empty() {
            pair.host.input.extend_from_slice(&pair.target.sent());
            assert_eq!(pair.host.next_completion(), Ok(None));
            let output = pair.host.output.split();
            let mut input = &output[..];
            while pair.target.receive(&mut input, usize::MAX) {}
        }
        // A buffer of 256 KiB, less the connection's own allowance.
        assert_eq!(memory.used(), 128 << 10);
    }
}

fn challenged(controller: Option<u16>, piece: usize) -> Pair {
    let host = HostQueue::new(Habits { digests: BOTH, ..Habits::default() });
    let mut pair = Pair { host, target: Target::new(), piece };
    pair.target.is_locked = true;
    let connected = pair.run(Request::connect(&connect(controller), piece == 1));
    assert_eq!(connected.result, REQUIRED | u64::from(CONTROLLER));
    pair
}

fn authentication(is_mutual: bool) -> Vec<Request> {
    let own = is_mutual.then_some(Challenge { value: [8; 32], sequence: 1 });
    let (fetch, reply) = (Request::authentication_message, Request::reply(7, RESPONSE, own));
    let all = [Request::negotiate(7), fetch(), reply, fetch()].into_iter();
    all.chain(is_mutual.then(|| Request::success(7))).collect()
}

#[test]
fn a_queue_runs_commands_after_its_authentication() {
    for (controller, command) in
        [(None, Request::enable(true)), (Some(CONTROLLER), Request::flush())]
    {
        for (is_mutual, piece) in [(true, 1), (false, usize::MAX)] {
            let mut pair = challenged(controller, piece);
            for request in authentication(is_mutual).into_iter().chain([command.clone()]) {
                assert_eq!(pair.run(request).status, Status::SUCCESS);
            }
        }
    }
}

#[test]
fn any_wrong_step_of_an_authentication_fails_all_that_follows_but_not_for_good() {
    let right = authentication(true);
    for at in 0..right.len() {
        let mut wrong =
            vec![Request::flush(), Request::reply(7, [6; 32], None), Request::success(8)];
        wrong.extend([Request::authenticate(vec![0; 72]), Request::authenticate(vec![1])]);
        wrong.push(right[(at + 1) % right.len()].clone());
        for request in wrong {
            let mut pair = challenged(Some(CONTROLLER), usize::MAX);
            right[..at]
                .iter()
                .for_each(|request| assert_eq!(pair.run(request.clone()).status.0, 0));
            for request in [request].iter().chain(&right).chain([&Request::read(0, 1)]) {
                let status = pair.run(request.clone()).status;
                assert!(status != Status::SUCCESS && !status.is_final(), "{at}: {status:?}");
            }
        }
    }
}
