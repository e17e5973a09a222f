//! `list`: the backups, as the catalogs have them. Reads no pack.

use ballast_block::show::show_size;
use ballast_repository::{Backup, Catalog, SeriesId, State};
use ballast_tools::table::table;
use ballast_tools::time::show_time;
use ballast_worker::select::name_of;
use serde_json::{Value, json};

use crate::cli::{Format, List};
use crate::output::{Failure, Outcome, print, say};
use crate::session::Session;

pub async fn run(session: &Session, asked: &List) -> Result<Outcome, Failure> {
    let (mut outcome, mut all, mut names) = (Outcome::Whole, Vec::new(), Vec::new());
    let add = async |series| {
        let newest = session.newest(series).await?;
        outcome = outcome.max(Outcome::damaged_if(newest.lost().is_some()));
        let catalog = newest.catalog;
        let name = name_of(series, &catalog);
        names.extend(catalog.backups.first().map(|_| name.clone()));
        for (backup, state) in catalog.states() {
            let row = [
                format!("{name}@{}", backup.number),
                show_time(backup.time_ms),
                show_size(backup.size),
                show_size(backup.uploaded),
                state.to_string(),
            ];
            all.push((name.clone(), row, record(series, &catalog, backup, state)));
        }
        if catalog.unfinished.is_some() {
            // By its id: the name may stand for another series, which has backups.
            say(&format!(
                "A backup of {name} is running, or has failed. The next backup frees the data \
                 left by a failed one. `ballast-backup delete {series}@unfinished` also frees \
                 that data, but restarts a running backup, so check `ballastctl job list` first."
            ));
        }
        Ok(())
    };
    let name = asked.name.as_ref().map(|selector| selector.name.as_str());
    let failure = session.for_each_series(name, add).await?;
    all.sort_by(|one, other| one.0.cmp(&other.0));
    // The first column must name the backup.
    for (name, row, record) in all.iter_mut() {
        if names.iter().filter(|other| *other == name).count() > 1 {
            row[0] = format!(
                "{}@{} ({name})",
                record["series"].as_str().unwrap_or_default(),
                record["number"]
            );
        }
    }
    let (rows, records): (Vec<_>, Vec<_>) =
        all.into_iter().map(|(_, row, record)| (row, record)).unzip();
    print(&match asked.output {
        Format::Json => format!("{:#}", json!({ "backups": records })),
        Format::Table => table(["BACKUP", "TIME", "SIZE", "ADDED", "STATE"], &rows),
    })?;
    failure.map_or(Ok(outcome), Err)
}

pub fn record(series: SeriesId, catalog: &Catalog, backup: &Backup, state: State) -> Value {
    json!({
        "name": catalog.name,
        "series": series.to_string(),
        "number": backup.number,
        "time_ms": backup.time_ms,
        "size_bytes": backup.size,
        "added_bytes": backup.uploaded,
        "state": state.to_string(),
    })
}
