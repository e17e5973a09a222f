//! Finds the lifecycle rules by which a bucket would delete or archive a repository's objects. The
//! newest backup needs objects of any age, so no such rule is safe.

use ballast_repository::Repository;
use serde::Deserialize;
use serde::de::IgnoredAny;

/// How the names of a repository's objects begin.
const NAMES: [&str; 3] = [Repository::LABEL, "keys/", "series/"];

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Lifecycle {
    rule: Vec<Rule>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Rule {
    #[serde(rename = "ID")]
    id: String,
    status: String,
    /// The older form of a filter.
    prefix: String,
    filter: Filter,
    expiration: Expiration,
    transition: Vec<Transition>,
}

/// A limit on the size is ignored, because a repository has objects of all sizes.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Filter {
    prefix: String,
    tag: Vec<IgnoredAny>,
    and: Option<Box<Filter>>,
}

/// Without days or a date, it only removes delete markers.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Expiration {
    days: u32,
    date: String,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Transition {
    storage_class: String,
}

/// Whether objects of that storage class must be restored before they can be read.
pub fn is_archive_class(class: &str) -> bool {
    matches!(class, "GLACIER" | "DEEP_ARCHIVE")
}

impl Lifecycle {
    /// What the user must change, if a rule harms the repository under `prefix`.
    pub fn complaint(&self, prefix: &str) -> Option<String> {
        self.rule.iter().filter(|rule| rule.applies_to(prefix)).find_map(|rule| {
            if rule.expiration.days > 0 || !rule.expiration.date.is_empty() {
                return Some(complaint(&rule.id, EXPIRES));
            }
            let mut classes = rule.transition.iter().map(|to| to.storage_class.as_str());
            let class = classes.find(|class| is_archive_class(class))?;
            let effect = format!("moves the repository's objects to the archive class {class}");
            Some(complaint(&rule.id, &effect))
        })
    }
}

impl Rule {
    fn applies_to(&self, repository: &str) -> bool {
        let filter = self.filter.and.as_deref().unwrap_or(&self.filter);
        let prefix = if filter.prefix.is_empty() { &self.prefix } else { &filter.prefix };
        let overlaps = |name: String| name.starts_with(prefix) || prefix.starts_with(&name);
        // No object of a repository has a tag.
        self.status == "Enabled"
            && filter.tag.is_empty()
            && NAMES.iter().map(|name| format!("{repository}{name}")).any(overlaps)
    }
}

/// The same for the header `x-amz-expiration`, with which a server announces an object's end.
pub fn complaint_about_header(header: &str) -> String {
    let id = header.split_once("rule-id=\"").and_then(|(_, rest)| rest.split('"').next());
    complaint(id.unwrap_or_default(), EXPIRES)
}

const EXPIRES: &str = "deletes the repository's objects by age";

fn complaint(rule: &str, effect: &str) -> String {
    format!(
        "the bucket's lifecycle rule {rule:?} {effect}, but even the newest backup needs old \
         objects. Remove the rule, or limit the rule to other prefixes: see \"Lifecycle rules\" in \
         docs/reference/backup.md"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const AFTER_30_DAYS: &str = "<Expiration><Days>30</Days></Expiration>";

    fn is_refused(prefix: &str, rule: &str) -> bool {
        let harmless = "<Rule><ID>a</ID><Status>Disabled</Status><Expiration><Days>1</Days>\
                        </Expiration></Rule>";
        let text =
            format!("<L>{harmless}<Rule><ID>b</ID><Status>Enabled</Status>{rule}</Rule></L>");
        let found = quick_xml::de::from_str::<Lifecycle>(&text).unwrap().complaint(prefix);
        assert!(found.as_ref().is_none_or(|text| text.contains("rule \"b\"")), "{found:?}");
        found.is_some()
    }

    #[test]
    fn a_rule_counts_if_its_filter_matches_an_object_of_the_repository() {
        let tag = "<Tag><Key>k</Key><Value>v</Value></Tag>";
        for (prefix, filter, expected) in [
            ("prod/", "", true),
            ("prod/", "<Filter/>", true),
            ("prod/", "<Filter><Prefix></Prefix></Filter>", true),
            ("prod/", "<Filter><Prefix>pro</Prefix></Filter>", true),
            ("prod/", "<Filter><Prefix>prod/series/0</Prefix></Filter>", true),
            ("prod/", "<Filter><ObjectSizeGreaterThan>9</ObjectSizeGreaterThan></Filter>", true),
            ("prod/", "<Filter><And><Prefix>prod/</Prefix></And></Filter>", true),
            ("prod/", "<Filter><And><Prefix>test/</Prefix></And></Filter>", false),
            ("prod/", "<Filter><Prefix>production/</Prefix></Filter>", false),
            ("prod/", "<Prefix>logs/</Prefix>", false),
            ("prod/", &format!("<Filter>{tag}</Filter>"), false),
            ("prod/", &format!("<Filter><And>{tag}{tag}</And></Filter>"), false),
            ("", "<Filter><Prefix>logs/</Prefix></Filter>", false),
            ("", "<Filter><Prefix>keys</Prefix></Filter>", true),
        ] {
            assert_eq!(
                is_refused(prefix, &format!("{filter}{AFTER_30_DAYS}")),
                expected,
                "{filter}"
            );
        }
    }

    #[test]
    fn only_the_expiry_and_the_archiving_of_current_objects_count() {
        let to = |class| {
            format!("<Transition><Days>9</Days><StorageClass>{class}</StorageClass></Transition>")
        };
        let marker = "<ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker>";
        let old = "<NoncurrentVersionExpiration><NoncurrentDays>1</NoncurrentDays>\
                   </NoncurrentVersionExpiration>";
        for (action, expected) in [
            ("<Expiration><Date>2030-01-01T00:00:00Z</Date></Expiration>".to_owned(), true),
            (to("STANDARD_IA") + &to("GLACIER"), true),
            (to("DEEP_ARCHIVE"), true),
            (to("STANDARD_IA") + &to("GLACIER_IR"), false),
            (format!("<Expiration>{marker}</Expiration>{old}"), false),
        ] {
            assert_eq!(is_refused("prod/", &action), expected, "{action}");
        }
    }
}
