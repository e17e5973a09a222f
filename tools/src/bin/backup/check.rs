//! `verify` and `repair`.

use ballast_block::geometry::BLOCK_SIZE_U64;
use ballast_block::show::show_size;
use ballast_repository::{Catalog, Damage, Error, Report, SeriesId};
use ballast_tools::table::table;
use serde_json::{Value, json};

use crate::cli::{Format, Repair, Verify};
use crate::output::{Failure, Outcome, print, warn};
use crate::select::Which;
use crate::session::{Session, finish, name_of};

/// What was found in the whole repository.
#[derive(Default)]
struct Findings {
    bytes: u64,
    damage: Vec<Damage>,
    /// Name, number and lost bytes of each backup that is not deleted.
    backups: Vec<(String, u32, u64)>,
}

impl Findings {
    fn add(&mut self, series: SeriesId, catalog: &Catalog, only: Option<u32>, report: &Report) {
        self.bytes += report.bytes;
        self.damage.extend_from_slice(&report.damage);
        let asked = catalog.backups.iter().filter(|it| only.is_none_or(|only| only == it.number));
        for backup in asked.filter(|it| it.deleted_ms.is_none()) {
            let lost = report.lost.get(&backup.number).map_or(0, |blocks| blocks * BLOCK_SIZE_U64);
            self.backups.push((name_of(series, catalog), backup.number, lost.min(backup.size)));
        }
        self.backups.sort();
    }

    fn harmed(&self) -> usize {
        self.backups.iter().filter(|(_, _, lost)| *lost > 0).count()
    }

    fn text(&self) -> String {
        let row = |(name, number, lost): &(String, u32, u64)| match lost {
            0 => [format!("{name}@{number}"), "whole".to_owned()],
            _ => [format!("{name}@{number}"), format!("{} lost", show_size(*lost))],
        };
        let mut text = table(["BACKUP", "FOUND"], &Vec::from_iter(self.backups.iter().map(row)));
        text.extend(self.damage.iter().map(|damage| format!("damage: {damage}\n")));
        let (read, count, harmed) = (show_size(self.bytes), self.backups.len(), self.harmed());
        let (whole, damaged) = (count - harmed, self.damage.len());
        text + &format!(
            "Read {read}. Whole backups: {whole} of {count}. Damaged objects: {damaged}."
        )
    }

    fn json(&self) -> Value {
        let backup = |(name, number, lost): &(String, u32, u64)| json!({ "name": name, "number": number, "lost_bytes": lost });
        let damage = |it: &Damage| json!({ "object": it.name, "problem": it.problem.to_string() });
        json!({
            "read_bytes": self.bytes,
            "backups": Vec::from_iter(self.backups.iter().map(backup)),
            "damage": Vec::from_iter(self.damage.iter().map(damage)),
        })
    }
}

pub async fn verify(session: &Session, asked: &Verify) -> Result<Outcome, Failure> {
    let (repository, selector) = (&session.repository, asked.backup.as_ref());
    let mut findings = Findings { damage: repository.check().await?, ..Findings::default() };
    let mut outcome = Outcome::Whole;
    for series in session.series(selector.map(|it| it.name.as_str())).await? {
        let (catalog, found) = session.catalog(series).await?;
        let one = selector.filter(|it| !matches!(it.which, None | Some(Which::All)));
        let only = one.map(|it| it.one(&catalog)).transpose()?.map(|it| it.number);
        let report = ballast_repository::verify(repository, series, &catalog, only).await?;
        findings.add(series, &catalog, only, &report);
        outcome = outcome.max(found);
    }
    print(&match asked.output {
        Format::Json => format!("{:#}", findings.json()),
        Format::Table => findings.text(),
    })?;
    let is_damaged = !findings.damage.is_empty() || findings.harmed() > 0;
    if is_damaged {
        warn("run `ballast-backup repair`, and make new backups in place of those with losses");
    }
    Ok(outcome.max(Outcome::damaged_if(is_damaged)))
}

pub async fn repair(session: &Session, asked: &Repair) -> Result<Outcome, Failure> {
    let repository = &session.repository;
    if !repository.check().await?.is_empty() {
        repository.put_basics().await?;
        print("Wrote the file `repository` and this key's objects anew.")?;
    }
    let mut findings = Findings { damage: repository.check().await?, ..Findings::default() };
    if !findings.damage.is_empty() {
        warn(
            "another key's objects are damaged: `ballast-backup key add` with its file mends them",
        );
    }
    let mut outcome = Outcome::Whole;
    for series in session.series(asked.name.as_deref()).await? {
        let newest = repository.newest_catalog(series).await?;
        let (catalog, name) = (&newest.catalog, name_of(series, &newest.catalog));
        if let Some(damage) = newest.lost().filter(|_| !asked.discard) {
            warn(format!("{name}: {}", Error::CatalogLost(damage.clone())));
            outcome = Outcome::Damaged;
            continue;
        }
        let mut report = ballast_repository::verify(repository, series, catalog, None).await?;
        if !report.damage.is_empty() {
            let mut writer = session.writer(series, asked.discard).await?;
            writer.mark_damaged(&report.packs);
            writer.delete_catalogs(&report.catalogs);
            finish(writer).await?;
            let next =
                if newest.lost().is_some() { "stores everything" } else { "uses no damaged pack" };
            print(&format!("Wrote a new catalog for {name}. Its next backup {next}."))?;
            report.damage.retain(|damage| !damage.name.starts_with(&series.catalogs()));
        }
        findings.add(series, catalog, None, &report);
    }
    print(&findings.text())?;
    Ok(outcome.max(Outcome::damaged_if(!findings.damage.is_empty() || findings.harmed() > 0)))
}
