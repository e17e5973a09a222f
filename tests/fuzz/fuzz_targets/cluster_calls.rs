//! A backup worker's call, and the texts of a schedule.
#![no_main]

use ballast_node::cluster::backups::Keep;
use ballast_node::cluster::backups::calendar::Calendar;
use ballast_node::cluster::backups::protocol::Call;
use bytes::Bytes;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    match Call::from_bytes(Bytes::copy_from_slice(bytes)) {
        Some(Call::Read(it)) => drop(it.blocks.unpack(0)),
        Some(Call::Write(it)) => drop(it.blocks.unpack()),
        _ => {}
    }
    let text = String::from_utf8_lossy(bytes);
    if let Ok(keep) = text.parse::<Keep>() {
        assert_eq!(keep.to_string().parse(), Ok(keep));
    }
    if let Ok(calendar) = Calendar::new(&text, "Europe/Rome") {
        let now_ms = 1_800_000_000_000;
        assert!(calendar.after(now_ms).is_none_or(|next_ms| next_ms > now_ms));
        assert!(calendar.expected(now_ms).is_none_or(|due_ms| due_ms <= now_ms));
    }
});
