//! Measures what snapshots and clones cost, on three nodes of this machine, and prints a Markdown
//! table row by row. `benches/README.md` describes the method.

mod bench;
mod disk;
mod many;
mod restores;
mod stalls;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use ballast_e2e::scratch;

const USAGE: &str = "\
usage: snapshots [OPTION VALUE]...
  --only large,chain,clones,rollback,generations,nightly,cluster   the parts to run
  --programs FOLDER   where ballastd is; default: beside this program
  --seconds 720       for all parts together; a part that runs out of time says how far it came
  --snapshots 1000    chain: snapshots of one volume
  --clones 300        clones: clones of one image
  --image-mib 256     chain, clones: the volume's size
  --changed-mib 1024  rollback: what is changed; its pools have at least six times as much
  --generations 1000  generations: clones, each of the one before
  --turns 200         chain, clones, generations: turns of reads and writes on each volume
  --large-mib 65536   large: the large volume's size
  --volumes 50        nightly: volumes, of 16 MiB
  --nights 30         nightly, cluster: snapshots of each volume
  --total 15000       cluster: snapshots in all
  --pool-mib 2048     the size of each pool";

/// A part of the benchmark. It should end by the given time.
type Part = fn(&Wanted, Instant);

/// The parts, each with its share of the time. What one leaves over goes to those after it.
const PARTS: [(&str, u32, Part); 7] = [
    ("large", 2, stalls::large),
    ("chain", 4, many::chain),
    ("clones", 5, many::clones),
    ("rollback", 8, restores::rollback),
    ("generations", 8, restores::generations),
    ("nightly", 7, stalls::nightly),
    ("cluster", 8, many::cluster),
];

/// Command-line options; `USAGE` explains them.
struct Wanted {
    only: Vec<String>,
    programs: PathBuf,
    seconds: u64,
    snapshots: u64,
    clones: u64,
    image_mib: u64,
    changed_mib: u64,
    generations: u64,
    turns: u64,
    large_mib: u64,
    volumes: u64,
    nights: u64,
    total: u64,
    pool_mib: u64,
}

fn main() {
    let wanted = parse().unwrap_or_else(|problem| {
        eprintln!("{problem}{USAGE}");
        std::process::exit(2)
    });
    let end = Instant::now() + Duration::from_secs(wanted.seconds);
    let parts: Vec<_> = PARTS.iter().filter(|it| wanted.only.iter().any(|o| o == it.0)).collect();
    println!("| what | measured | compared with | ratio | goal |\n|---|--:|--:|--:|---|");
    for (done, (name, share, part)) in parts.iter().enumerate() {
        let (begun, shares) = (Instant::now(), parts[done..].iter().map(|it| it.1).sum());
        let left: Duration = end.saturating_duration_since(begun) * *share;
        part(&wanted, begun + left.checked_div(shares).unwrap_or_default());
        eprintln!("{name} took {} s", begun.elapsed().as_secs());
    }
}

fn parse() -> Result<Wanted, String> {
    let mut wanted = Wanted {
        only: PARTS.map(|(name, ..)| name.to_owned()).to_vec(),
        programs: scratch::binaries(),
        seconds: 720,
        snapshots: 1000,
        clones: 300,
        image_mib: 256,
        changed_mib: 1024,
        generations: 1000,
        turns: 200,
        large_mib: 65_536,
        volumes: 50,
        nights: 30,
        total: 15_000,
        pool_mib: 2048,
    };
    let mut words = std::env::args().skip(1);
    while let Some(option) = words.next() {
        if option == "--help" {
            return Err(String::new());
        }
        let value = words.next().ok_or(format!("{option} has no value\n"))?;
        let wrong = || format!("{option} can't be {value:?}\n");
        let number = match option.as_str() {
            "--only" => {
                wanted.only = value.split(',').map(str::to_owned).collect();
                let is_known = |name: &String| PARTS.iter().any(|part| part.0 == name);
                wanted.only.iter().all(is_known).ok_or_else(wrong)?;
                continue;
            }
            "--programs" => {
                wanted.programs = PathBuf::from(value);
                continue;
            }
            "--seconds" => &mut wanted.seconds,
            "--snapshots" => &mut wanted.snapshots,
            "--clones" => &mut wanted.clones,
            "--image-mib" => &mut wanted.image_mib,
            "--changed-mib" => &mut wanted.changed_mib,
            "--generations" => &mut wanted.generations,
            "--turns" => &mut wanted.turns,
            "--large-mib" => &mut wanted.large_mib,
            "--volumes" => &mut wanted.volumes,
            "--nights" => &mut wanted.nights,
            "--total" => &mut wanted.total,
            "--pool-mib" => &mut wanted.pool_mib,
            _ => return Err(format!("{option} is unknown\n")),
        };
        *number = value.parse().ok().filter(|&number| number > 0).ok_or_else(wrong)?;
    }
    Ok(wanted)
}

/// Prints a row that compares two times.
fn compare(what: &str, measured: Duration, (other, label): (Duration, &str), goal: &str) {
    let ms = |time: Duration| format!("{:.2} ms", time.as_secs_f64() * 1e3);
    let ratio = measured.as_secs_f64() / other.as_secs_f64();
    println!("| {what} | {} | {} {label} | {ratio:.2} | {goal} |", ms(measured), ms(other));
}

/// The median; zero of nothing.
fn median(times: &[Duration]) -> Duration {
    let mut times = times.to_vec();
    times.sort_unstable();
    times.get(times.len() / 2).copied().unwrap_or_default()
}

/// How long `work` takes.
fn timed(work: impl FnOnce()) -> Duration {
    let begun = Instant::now();
    work();
    begun.elapsed()
}
