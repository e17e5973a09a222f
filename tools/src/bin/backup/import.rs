use ballast_block::limits::VOLUME_BYTES_MAX;
use ballast_block::show::show_size;
use ballast_repository::limits::NAME_BYTES_MAX;
use ballast_repository::{Error, Reader, Request, Shape, State, Store, System, back_up};
use uuid::Uuid;

use crate::cli::{Format, Import};
use crate::image_source::ImageSource;
use crate::list;
use crate::output::{Failure, Outcome, print, say, warn};
use crate::session::{Machine, Purpose, Session};

pub async fn run(session: &Session, asked: &Import) -> Result<Outcome, Failure> {
    let (repository, name) = (&session.repository, &asked.name);
    let is_allowed =
        |character: char| character.is_ascii_alphanumeric() || "-_./".contains(character);
    let begins_well = name.starts_with(|character: char| character.is_ascii_alphanumeric());
    if name.len() > NAME_BYTES_MAX || !begins_well || !name.chars().all(is_allowed) {
        let rule =
            format!("up to {NAME_BYTES_MAX} of a-z, A-Z, 0-9 and -_./, a letter or digit first");
        return Err(format!("{name:?} is no name for backups: use {rule}").into());
    }
    if Uuid::try_parse(name).is_ok() {
        return Err(format!("{name} would be taken for a series' id: give a name").into());
    }
    // The claim ends other commands, so what can be refused is refused before it.
    let mut source = ImageSource::open(&asked.image, asked.size)?;
    if source.size > VOLUME_BYTES_MAX {
        return Err(Failure::at(&asked.image)(Error::TooLarge(source.size)));
    }
    let (series, time_ms) = (repository.series_of_images(name), Machine.now_ms());
    let mut writer = session.writer(series, Purpose::Add).await?;
    let catalog = writer.catalog();
    let last = catalog.backups.last().filter(|_| !asked.full);
    source.last = last
        .map(|backup| (Reader::new(repository, series, catalog, backup.number), backup.blocks()));
    let request = Request {
        job: job(&source),
        name: name.clone(),
        time_ms,
        size: source.size,
        since: last.map(|backup| backup.finished_by),
        shape: Shape::default(),
        origin: None,
    };
    if catalog
        .unfinished
        .as_ref()
        .is_some_and(|unfinished| unfinished.job == request.job && unfinished.position > 0)
    {
        say("An import of this file was interrupted. What it has stored is used if it still fits.");
    }
    let backup = back_up(&mut writer, &request, &mut source).await?;
    source.check_end()?;
    let is_suspect = writer.catalog().states().any(|entry| entry == (&backup, State::Suspect));
    if is_suspect && session.objects.locks().is_some() {
        warn("this backup builds on a damaged pack, so its lock may not keep it: import again");
    }
    let damaged = source.last.take().map_or_default(|(reader, _)| reader.damaged().clone());
    drop(source);
    writer.mark_damaged(&damaged.keys().copied().collect());
    let catalog = session.finish(writer).await?;
    print(&match asked.output {
        Format::Json => format!("{:#}", list::record(series, &catalog, &backup, State::Stored)),
        Format::Table => format!(
            "Made the backup {name}@{} of {}. It added {} to the repository.",
            backup.number,
            show_size(backup.size),
            show_size(backup.uploaded)
        ),
    })?;
    // This backup is whole, so a script must go on.
    if let Some(damage) = damaged.values().next() {
        warn(format!(
            "the backup before it has losses, as {damage}: run `ballast-backup verify {name}`"
        ));
    }
    Ok(Outcome::Whole)
}

/// The same for a file that has not changed, so that its import goes on after a kill. Nothing tells
/// that of a device or a pipe.
fn job(source: &ImageSource) -> Uuid {
    let mut id = [0; 16];
    match source.version {
        Some(version) => {
            let bytes = version.map(i64::to_le_bytes).concat();
            let sum = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, &bytes);
            id.copy_from_slice(&sum.as_ref()[..16]);
        }
        None => Machine.fill_random(&mut id),
    }
    Uuid::from_bytes(id)
}
