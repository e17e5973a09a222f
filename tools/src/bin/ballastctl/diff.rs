//! `ballastctl snapshot diff`: which bytes of a snapshot differ from an older one.

use ballast_api::{Client, v1};
use ballast_block::show::show_size;
use ballast_tools::table::table;
use clap::Args;
use serde::Serialize;

use crate::cli::Cli;
use crate::render::Answer;
use crate::run::{Failure, afresh, show};

/// `ballastctl snapshot diff ...`
#[derive(Debug, Args)]
#[command(after_help = "What was written again with the same bytes is listed, too.\n\n\
    Example:\n  ballastctl snapshot diff db-tuesday --since db-monday")]
pub struct Diff {
    /// Name or id
    pub snapshot: String,
    /// An older snapshot of the same volume; by its id, also one of the last 32 that were deleted
    /// [default: list all data]
    #[arg(long, value_name = "SNAPSHOT", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    since: Option<String>,
    /// Only the sums
    #[arg(long)]
    summary: bool,
}

#[derive(Default, Serialize)]
struct Changes {
    size_bytes: u64,
    data_bytes: u64,
    hole_bytes: u64,
    /// `null` in a summary.
    extents: Option<Vec<Extent>>,
}

#[derive(Serialize)]
struct Extent {
    offset_bytes: u64,
    length_bytes: u64,
    hole: bool,
}

pub async fn run(cli: &Cli, client: &Client, asked: &Diff) -> Result<String, Failure> {
    let (snapshot, since) = (asked.snapshot.clone(), asked.since.clone().unwrap_or_default());
    let mut request = v1::ListChangedBlocksRequest { snapshot, since, offset_bytes: 0 };
    let mut all = Changes { extents: (!asked.summary).then(Vec::new), ..Changes::default() };
    loop {
        let page = afresh(cli, client).list_changed_blocks(request).await?;
        all.size_bytes = page.size_bytes;
        page.extents.into_iter().for_each(|extent| all.add(extent));
        if page.next_offset_bytes >= page.size_bytes {
            return Ok(show(cli, &all));
        }
        // A name may pass to another snapshot between two pages.
        let (snapshot, since) = (page.snapshot_id, page.since_id);
        request =
            v1::ListChangedBlocksRequest { snapshot, since, offset_bytes: page.next_offset_bytes };
    }
}

impl Changes {
    fn add(&mut self, v1::ChangedExtent { offset_bytes, length_bytes, hole }: v1::ChangedExtent) {
        *(if hole { &mut self.hole_bytes } else { &mut self.data_bytes }) += length_bytes;
        let Some(extents) = &mut self.extents else { return };
        match extents.last_mut() {
            Some(last)
                if (last.offset_bytes + last.length_bytes, last.hole) == (offset_bytes, hole) =>
            {
                last.length_bytes += length_bytes;
            }
            _ => extents.push(Extent { offset_bytes, length_bytes, hole }),
        }
    }
}

impl Answer for Changes {
    fn text(&self) -> String {
        let row = |extent: &Extent| {
            let kind = if extent.hole { "hole" } else { "data" };
            [extent.offset_bytes.to_string(), extent.length_bytes.to_string(), kind.to_owned()]
        };
        let rows = Vec::from_iter(self.extents.iter().flatten().map(row));
        let list = if rows.is_empty() {
            String::new()
        } else {
            table(["OFFSET", "LENGTH", "KIND"], &rows)
        };
        let [data, holes, size] =
            [self.data_bytes, self.hole_bytes, self.size_bytes].map(show_size);
        format!("{list}{data} of data and {holes} of new holes, in {size}\n")
    }
}
