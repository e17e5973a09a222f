use ballast_repository::{Backup, Writer};
use ballast_worker::findings::{Phrases, deleted, freed, show_backups};
use ballast_worker::select::{Selector, Which};

use crate::cli::Delete;
use crate::output::{Failure, Outcome, print};
use crate::session::{Purpose, Session, WORDS};

pub async fn delete(session: &Session, asked: &Delete) -> Result<Outcome, Failure> {
    let (selector, name) = (&asked.backup, &asked.backup.name);
    let retry = &format!("To try again, run `ballast-backup delete {name}@unfinished`");
    let phrases = Phrases { retry, by: ", by the next job or command that changes these backups" };
    if selector.which == Some(Which::Unfinished) {
        let mut writer = session.writer(session.named(name).await?, Purpose::Change).await?;
        writer.discard_unfinished();
        let space = freed(name, &session.finish(writer).await?, phrases);
        print(&format!("Deleted the data left by unfinished imports of {name}. {space}"))?;
        return Ok(Outcome::Whole);
    }
    let (mut writer, numbers) =
        choose(session, selector, |backup| asked.now || backup.deleted_ms.is_none()).await?;
    if selector.which == Some(Which::All) {
        writer.discard_unfinished();
    }
    for number in &numbers {
        writer.delete(*number, asked.now)?;
    }
    print(&deleted(name, &numbers, &session.finish(writer).await?, phrases))?;
    Ok(Outcome::Whole)
}

pub async fn undelete(session: &Session, selector: &Selector) -> Result<Outcome, Failure> {
    let (mut writer, numbers) =
        choose(session, selector, |backup| backup.deleted_ms.is_some()).await?;
    for number in &numbers {
        writer.undelete(*number)?;
    }
    session.finish(writer).await?;
    print(&format!("Undeleted {}.", show_backups(&selector.name, &numbers)))?;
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
