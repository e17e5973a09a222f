use ballast_block::show::show_size;
use ballast_repository::{Backup, Catalog, Finished, Writer};
use ballast_worker::select::{Selector, Which};

use crate::cli::Delete;
use crate::output::{Failure, Outcome, print};
use crate::session::{Purpose, Session, WORDS};

pub async fn delete(session: &Session, asked: &Delete) -> Result<Outcome, Failure> {
    let (selector, name) = (&asked.backup, &asked.backup.name);
    if selector.which == Some(Which::Unfinished) {
        let mut writer = session.writer(session.named(name).await?, Purpose::Change).await?;
        writer.discard_unfinished();
        session.finish(writer).await?;
        print(&format!("Deleted the data left by unfinished imports of {name}."))?;
        return Ok(Outcome::Whole);
    }
    let (mut writer, numbers) =
        choose(session, selector, |backup| asked.now || backup.deleted_ms.is_none()).await?;
    let before = stored(writer.catalog());
    if selector.which == Some(Which::All) {
        writer.discard_unfinished();
    }
    for number in &numbers {
        writer.delete(*number, asked.now)?;
    }
    let Finished { catalog, not_freed } = session.finish(writer).await?;
    let stays = catalog.backups.iter().any(|backup| numbers.contains(&backup.number));
    let rest = match (asked.now, stays) {
        (false, _) => "You can undo this for a day with `ballast-backup undelete`.".to_owned(),
        (true, true) => {
            "The next backup depends on the deleted data, so the space is freed after that backup."
                .to_owned()
        }
        (true, false) if not_freed.is_some() => format!(
            "The space is not freed yet. To try again, run `ballast-backup delete \
             {name}@unfinished`."
        ),
        (true, false) if session.objects.keeps_versions() => format!(
            "The bucket keeps {} as noncurrent versions, until a lifecycle rule removes them.",
            show_size(before - stored(&catalog))
        ),
        (true, false) => format!("Freed {}.", show_size(before - stored(&catalog))),
    };
    print(&format!("Deleted {}. {rest}", show(name, &numbers)))?;
    Ok(Outcome::Whole)
}

pub async fn undelete(session: &Session, selector: &Selector) -> Result<Outcome, Failure> {
    let (mut writer, numbers) =
        choose(session, selector, |backup| backup.deleted_ms.is_some()).await?;
    for number in &numbers {
        writer.undelete(*number)?;
    }
    session.finish(writer).await?;
    print(&format!("Undeleted {}.", show(&selector.name, &numbers)))?;
    Ok(Outcome::Whole)
}

/// The backups are chosen before the claim, so a mistyped name ends no import, and one that ends
/// meanwhile does not become the `latest` that is deleted.
async fn choose(
    session: &Session,
    selector: &Selector,
    is_meant: impl Fn(&Backup) -> bool,
) -> Result<(Writer, Vec<u32>), Failure> {
    let series = session.named(&selector.name).await?;
    let catalog = session.newest(series).await?.catalog;
    let chosen: Vec<_> =
        selector.several(&catalog, WORDS, is_meant)?.into_iter().cloned().collect();
    drop(catalog);
    let writer = session.writer(series, Purpose::Change).await?;
    let is_listed = |backup: &Backup| {
        writer.catalog().backups.iter().any(|other| other.finished_by == backup.finished_by)
    };
    match chosen.iter().all(is_listed) {
        true => Ok((writer, chosen.iter().map(|backup| backup.number).collect())),
        false => Err(format!(
            "{selector} has just been changed by another command. List the backups and try again"
        )
        .into()),
    }
}

fn stored(catalog: &Catalog) -> u64 {
    catalog.packs.iter().map(|pack| u64::from(pack.bytes)).sum()
}

fn show(name: &str, numbers: &[u32]) -> String {
    match numbers {
        [number] => format!("{name}@{number}"),
        _ => format!("{} backups of {name}", numbers.len()),
    }
}
