//! How the limits must relate to each other, checked by the compiler. Sets none.

use super::*;

const _: () = assert!(TRANSFER_BYTES_MAX.is_multiple_of(BLOCK_SIZE));
// A connection with nothing in flight can always take the largest request.
const _: () = assert!(NBD_REQUEST_BYTES_MAX <= CONNECTION_INFLIGHT_BYTES_MAX);
// An entry's block count is held in 16 bits on disk.
const _: () = assert!(ENTRY_BLOCKS_MAX <= u16::MAX as usize);
const _: () = assert!(VOLUME_BYTES_MAX / (BLOCK_SIZE as u64) <= 1 << 34);
// The list of requests applied ahead must fit one record, with the rest of a volume's state.
const _: () = assert!(
    (APPLIED_AHEAD_MAX + GROUP_INFLIGHT_BYTES_MAX / BLOCK_SIZE) * 6 <= TRANSFER_BYTES_MAX * 7 / 8
);
// One AppendEntries message holds at least one largest entry, and fits a frame.
const _: () = assert!(ENTRY_BLOCKS_MAX * BLOCK_SIZE <= APPEND_BYTES_MAX);
const _: () = assert!(APPEND_BYTES_MAX + (1 << 20) <= PEER_FRAME_BYTES_MAX);
const _: () = assert!(CLUSTER_STATE_BYTES_MAX + (1 << 20) <= PEER_FRAME_BYTES_MAX);
