//! `list`: the backups, as the catalogs have them. Reads no pack.

use ballast_block::show::show_size;
use ballast_repository::{Backup, Catalog, Pack, SeriesId};
use ballast_tools::table::table;
use ballast_tools::time::show_time;
use serde_json::{Value, json};

use crate::cli::{Format, List};
use crate::output::{Failure, Outcome, print, say};
use crate::session::{Session, name_of};

pub async fn run(session: &Session, asked: &List) -> Result<Outcome, Failure> {
    let (mut outcome, mut all) = (Outcome::Whole, Vec::new());
    for series in session.series(asked.name.as_ref().map(|it| it.name.as_str())).await? {
        let newest = session.newest(series).await?;
        outcome = outcome.max(Outcome::damaged_if(newest.lost().is_some()));
        let catalog = newest.catalog;
        let damaged: Vec<&Pack> = catalog.packs.iter().filter(|pack| pack.is_damaged).collect();
        let name = name_of(series, &catalog);
        for backup in &catalog.backups {
            let row = [
                format!("{name}@{}", backup.number),
                show_time(backup.time_ms),
                show_size(backup.size),
                show_size(backup.uploaded),
                state(backup, &damaged).to_owned(),
            ];
            all.push((
                name.clone(),
                row,
                record(series, &catalog, backup, state(backup, &damaged)),
            ));
        }
        if catalog.unfinished.is_some() {
            say(&format!(
                "An import of {name} is running, or has failed. The next one, or `ballast-backup \
                 delete {name}@unfinished`, frees what a failed one has left."
            ));
        }
    }
    all.sort_by(|one, other| one.0.cmp(&other.0));
    let (rows, records): (Vec<_>, Vec<_>) = all.into_iter().map(|(_, row, it)| (row, it)).unzip();
    print(&match asked.output {
        Format::Json => format!("{:#}", json!({ "backups": records })),
        Format::Table => table(["BACKUP", "TIME", "SIZE", "ADDED", "STATE"], &rows),
    })?;
    Ok(outcome)
}

/// By what writers have found so far.
fn state(backup: &Backup, damaged: &[&Pack]) -> &'static str {
    match backup {
        Backup { deleted_ms: Some(_), .. } => "deleted",
        Backup { unreadable: 1.., .. } => "incomplete",
        _ if damaged.iter().any(|pack| pack.is_in(backup.number)) => "suspect",
        _ => "stored",
    }
}

pub fn record(series: SeriesId, catalog: &Catalog, backup: &Backup, state: &str) -> Value {
    json!({
        "name": catalog.name,
        "series": series.to_string(),
        "number": backup.number,
        "time_ms": backup.time_ms,
        "size_bytes": backup.size,
        "added_bytes": backup.uploaded,
        "state": state,
    })
}
