use std::time::Duration;

/// Open connections. A browser makes six; further ones wait.
pub const CONNECTIONS_MAX: usize = 128;

/// A request's head, in bytes. It has the cookies of all programs on 127.0.0.1.
pub const HEAD_BYTES_MAX: usize = 128 << 10;

/// How long a connection may be silent, or take for a request's head or form.
pub const HEAD_WAIT_MAX: Duration = Duration::from_secs(10);

/// A form, in bytes: many times the longest that a plan has.
pub const FORM_BYTES_MAX: usize = 16 << 10;

/// Of the secret that the cookie is made from.
pub const SECRET_BYTES: usize = 32;

/// The pause between two looks at which nodes are up. Browsers ask as often.
pub const PULSE: Duration = Duration::from_secs(1);

/// An answer of the cluster is shown for so long, in ms: a pulse, and one node that hangs.
pub const CURRENT_MS_MAX: u64 = 5_000;

/// The shortest pause between two requests for the same list, in ms.
pub const PAUSE_MS_MIN: u64 = 2_000;

/// The pause between two listings of counters or jobs, in ms for each item.
pub const LIST_MS_PER_ITEM: u64 = 1;

/// How far the plots go back, in ms. With [`LIST_MS_PER_ITEM`] that bounds their memory.
pub const PLOT_MS_MAX: u64 = 300_000;

/// The plans that can be confirmed, and the actions that are remembered or may run at once.
pub const RUNS_MAX: usize = 64;

/// Rows of a list that has no pages. The list says how many more there are.
pub const ROWS_MAX: usize = 100;

/// The same on the overview.
pub const OVERVIEW_ROWS_MAX: usize = 8;
