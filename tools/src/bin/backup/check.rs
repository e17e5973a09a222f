use std::collections::BTreeSet;

use ballast_block::geometry::BLOCK_SIZE_U64;
use ballast_block::show::show_size;
use ballast_repository::{Catalog, Damage, Newest, Report, SeriesId};
use ballast_tools::table::table;
use ballast_worker::select::{Which, name_of};
use serde_json::{Value, json};

use crate::cli::{Format, Repair, Verify};
use crate::output::{Failure, Outcome, print, warn};
use crate::session::{Purpose, Session, WORDS};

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
        let asked =
            catalog.backups.iter().filter(|backup| only.is_none_or(|only| only == backup.number));
        for backup in asked.filter(|backup| backup.deleted_ms.is_none()) {
            let lost = report.lost.get(&backup.number).map_or(0, |blocks| blocks * BLOCK_SIZE_U64);
            self.backups.push((name_of(series, catalog), backup.number, lost.min(backup.size)));
        }
        self.backups.sort();
    }

    fn harmed(&self) -> usize {
        self.backups.iter().filter(|(_, _, lost)| *lost > 0).count()
    }

    fn outcome(&self) -> Outcome {
        Outcome::damaged_if(!self.damage.is_empty() || self.harmed() > 0)
    }

    fn text(&self) -> String {
        let is_withheld = self.damage.iter().any(|damage| damage.problem.is_withheld());
        let word = if is_withheld { "unreadable" } else { "lost" };
        let row = |(name, number, lost): &(String, u32, u64)| match lost {
            0 => [format!("{name}@{number}"), "whole".to_owned()],
            _ => [format!("{name}@{number}"), format!("{} {word}", show_size(*lost))],
        };
        let mut text = table(["BACKUP", "FOUND"], &Vec::from_iter(self.backups.iter().map(row)));
        text.extend(self.damage.iter().map(|damage| format!("damage: {damage}\n")));
        let (read, count, harmed) = (show_size(self.bytes), self.backups.len(), self.harmed());
        let (whole, damaged) = (count - harmed, self.damage.len());
        text + &format!(
            "Read {read}. Intact backups: {whole} of {count}. Damaged objects: {damaged}."
        )
    }

    fn json(&self) -> Value {
        let backup = |(name, number, lost): &(String, u32, u64)| json!({ "name": name, "number": number, "lost_bytes": lost });
        let damage = |damage: &Damage| json!({ "object": damage.name, "problem": damage.problem.to_string() });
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
    let add = async |series| {
        let newest = session.newest(series).await?;
        let one = selector.filter(|selector| !matches!(selector.which, None | Some(Which::All)));
        let only = one
            .map(|selector| selector.one(&newest.catalog, WORDS))
            .transpose()?
            .map(|backup| backup.number);
        let report = ballast_repository::verify(repository, series, &newest, only).await?;
        findings.add(series, &newest.catalog, only, &report);
        Ok(())
    };
    let failure = session.for_each_series(selector.map(|selector| &*selector.name), add).await?;
    print(&match asked.output {
        Format::Json => format!("{:#}", findings.json()),
        Format::Table => findings.text(),
    })?;
    if findings.outcome() == Outcome::Damaged {
        warn("for the next steps, see docs/guide/backups.md#troubleshooting");
    }
    failure.map_or(Ok(findings.outcome()), Err)
}

pub async fn repair(session: &Session, asked: &Repair) -> Result<Outcome, Failure> {
    let repository = &session.repository;
    if !repository.check().await?.is_empty() {
        repository.put_basics().await?;
        print("Rewrote the file `repository` and this key's objects.")?;
    }
    let mut findings = Findings { damage: repository.check().await?, ..Findings::default() };
    if !findings.damage.is_empty() {
        warn(
            "another key's objects are damaged. To repair them, run `ballast-backup key add` \
             with that key's file",
        );
    }
    let add = async |series| {
        let newest = match asked.discard {
            true => repository.newest_catalog(series).await?,
            false => session.newest(series).await?,
        };
        let mut report = ballast_repository::verify(repository, series, &newest, None).await?;
        if newest.lost().is_none() || asked.discard {
            mend(session, series, &newest, &report).await?;
            let is_mended = |damage: &Damage| {
                damage.name.starts_with(&series.catalogs()) && !damage.problem.is_withheld()
            };
            report.damage.retain(|damage| !is_mended(damage));
        }
        findings.add(series, &newest.catalog, None, &report);
        Ok(())
    };
    let failure = session.for_each_series(asked.name.as_deref(), add).await?;
    print(&findings.text())?;
    failure.map_or(Ok(findings.outcome()), Err)
}

/// Writes a catalog that says what was found, unless all is well.
async fn mend(
    session: &Session,
    series: SeriesId,
    newest: &Newest,
    report: &Report,
) -> Result<(), Failure> {
    let marked = newest.catalog.packs.iter().filter(|pack| pack.is_damaged).map(|pack| pack.id);
    let put_back: BTreeSet<_> = marked.filter(|id| !report.packs.contains_key(id)).collect();
    if report.damage.is_empty() && put_back.is_empty() {
        return Ok(());
    }
    let (purpose, effect) = match newest.lost() {
        Some(_) => (
            Purpose::Discard,
            "Deletes and undeletes recorded only in the lost catalog are reverted, so check \
             `ballast-backup list`. The next backup will be a full backup",
        ),
        None => (Purpose::Change, "The next backup will not use any damaged pack"),
    };
    let mut writer = session.writer(series, purpose).await?;
    writer.mark_verified(report, &put_back);
    let name = name_of(series, &session.finish(writer).await?.catalog);
    print(&format!("Wrote a new catalog for {name}. {effect}."))
}
