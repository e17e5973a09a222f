//! Hints for common mistakes where the TOML parser's message would mislead.

/// Characters of a line that a message repeats.
const SHOWN_CHARS: usize = 300;

/// The keys that belong to no table.
const TOP_KEYS: [&str; 11] = [
    "cluster",
    "join",
    "name",
    "address",
    "node",
    "pool",
    "pools",
    "level_max",
    "disk_class",
    "insecure",
    "volatile",
];

/// The parser's message, with the hint in the place of its own advice.
pub fn advised(error: &toml::de::Error, hint: Option<&str>) -> String {
    let whole = error.to_string().replace(error.message(), hint.unwrap_or(error.message()));
    whole.lines().flat_map(|line| line.chars().take(SHOWN_CHARS).chain(['\n'])).collect()
}

/// The remedy for the line that `error` points at, if it has a common mistake.
pub fn hint(text: &str, error: &toml::de::Error) -> Option<&'static str> {
    let start = text.get(..error.span()?.start)?.rfind('\n').map_or(0, |at| at + 1);
    let line = text[start..].split(['\n', '#']).next()?;
    let (key, value) = line.split_once('=')?;
    let value = value.trim().to_lowercase();
    let switches = ["yes", "no", "on", "off", "true", "false"];
    let is_about_value = error.span()?.start > start + key.len();
    Some(match key.trim() {
        _ if line.contains('\u{a0}') => "this line has a no-break space: use plain spaces",
        key if TOP_KEYS.contains(&key) && error.message().starts_with("unknown field") => {
            "this key belongs to no table: put it above the first line in [brackets]"
        }
        _ if !is_about_value => return None,
        _ if value.contains(['“', '”', '„', '‘', '’']) => "use straight quotes: \"...\"",
        "lock" | "require" | "insecure" | "volatile" | "leader_follows_writer"
            if switches.contains(&value.trim_matches('"')) =>
        {
            "write true or false, without quotes"
        }
        "nvme" if !value.starts_with('"') => "write one address in quotes: \"HOST:4420\"",
        "nbd" | "plain_hosts" | "pools" | "join" if !value.starts_with('[') => {
            "write a list, also of one: [\"...\"]"
        }
        "node" => "write this node's id in [[nodes]], a number without quotes",
        "id" | "level_max" => "write a whole number, without quotes",
        key if key.ends_with("_days") => "write a whole number of days, without quotes or unit",
        key if key.ends_with("_seconds") => {
            "write a whole number of seconds, without quotes or unit"
        }
        key if key.ends_with("_ms") => {
            "write a whole number of milliseconds, without quotes or unit"
        }
        key if key.ends_with("_percent") => {
            "write a whole number of percent, without quotes or sign"
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::ConfigFile;

    #[test]
    fn common_mistakes_get_their_remedy() {
        let of = |text: &str| hint(text, &toml::from_str::<ConfigFile>(text).unwrap_err());
        for (text, remedy) in [
            ("[memory]\nlock = yes # always", "true or false"),
            ("[memory]\r\nlock = \"True\"\r\n", "true or false"),
            ("node\u{a0}= 1", "no-break"),
            ("pool = “/dev/sdb”", "straight"),
            ("[listen]\nnbd = \"10.0.0.1:10809\"", "list"),
            ("[listen]\nnvme = 4420", "HOST:4420"),
            ("node = \"alpha\"", "[[nodes]]"),
            ("[volumes]\nscrub_days = \"28d\"", "number of days"),
            ("[volumes]\nno_space_seconds = 1.5", "number of seconds"),
            ("[raft]\nheartbeat_ms = 150ms", "number of milliseconds"),
            ("[volumes]\novercommit_percent = \"150%\"", "number of percent"),
            ("[[nodes]]\nid = 1\nlevel_max = 1", "above the first"),
            ("[listen]\nnode = 1", "above the first"),
        ] {
            assert!(of(text).is_some_and(|hint| hint.contains(remedy)), "{text}");
        }
        for other in ["[listen]\nnose = 1", "node = 1", "node = 1\nnode = 2"] {
            assert_eq!(of(other), None, "{other}");
        }
    }
}
