//! The page's limits and pauses.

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

/// How long a node may take to list the nodes before the next is asked: twice its wait for others.
pub const PULSE_CALL_MAX: Duration = Duration::from_secs(2);

/// An answer of the cluster is shown for so long, in ms: a pulse, and one node that hangs.
pub const CURRENT_MS_MAX: u64 = 5_000;

/// How long a view waits for the cluster, after a rest or an action. Under the time-out in
/// `assets/page.js`.
pub const LOOK_MAX: Duration = Duration::from_secs(4);

/// The cluster is asked for so long after a browser's last request, in ms.
pub const WANTED_MS_MAX: u64 = 5_000;

/// The shortest pause between two requests for the same list, in ms.
pub const PAUSE_MS_MIN: u64 = 2_000;

/// The pause between two surveys, in ms for each volume. They then take under 1% of a core.
pub const SURVEY_MS_PER_VOLUME: u64 = 10;

/// The same for counters and jobs, which cost less.
pub const LIST_MS_PER_ITEM: u64 = 1;

/// How many surveys a change of the cluster may bring forward, one after the other.
pub const EARLY_SURVEYS_MAX: u64 = 4;

/// How far the plots go back, in ms. With [`LIST_MS_PER_ITEM`] that bounds their memory.
pub const PLOT_MS_MAX: u64 = 300_000;

/// How long an unchanged list of snapshots or backups is shown again, in ms. A store charges for
/// each.
pub const LISTS_MS_MAX: u64 = 60_000;

/// How long a failed listing is shown before it is tried again, in ms, unless it took longer to
/// fail. Its reader may be mending the cause.
pub const ERROR_MS_MAX: u64 = 5_000;

/// The answers that are kept of one kind: one for each open page is enough.
pub const KEPT_MAX: usize = 16;

/// The plans that can be confirmed, and the actions that are remembered or may run at once.
pub const RUNS_MAX: usize = 64;

/// Volumes on one page of their list.
pub const PAGE_ROWS: usize = 50;

/// Rows of any other list; it says how many more there are.
pub const ROWS_MAX: usize = 100;

/// The same on the overview.
pub const OVERVIEW_ROWS_MAX: usize = 8;

/// The volumes of a tree whose snapshots are asked for. Each is a call.
pub const TREE_VOLUMES_MAX: usize = 16;
