//! Writes the description of a model's listing, which [`super::ModelListing`] reads.

use mesh30k_api::model_listing::{DIRECTORY_FIELD, FORMAT};
use mesh30k_ledger::types::plain_line;
use mesh30k_types::blob::BlobRef;

use super::{FileSet, Header};

/// Maximum size of one value. Three such values, the other fields and a stage fit into a listing's
/// description.
const VALUE_BYTES_MAX: usize = 224;

/// Returns the description of a model's listing.
pub fn description(
    header: &Header,
    source: &str,
    sha256: Option<&str>,
    files: &FileSet<BlobRef>,
) -> String {
    let directory_bytes = files.is_directory().then(|| files.size_bytes().to_string());
    let parameters = header.parameters.to_string();
    let kind = header.kind().to_string();
    let fields = [
        ("Model", header.name.as_deref()),
        ("Kind", Some(&kind)),
        ("Parameters", Some(&parameters)),
        ("Source", Some(source)),
        ("Licence", header.licence.as_deref()),
        ("SHA-256", sha256.and_then(|digits| digits.get(..64))),
        (DIRECTORY_FIELD, directory_bytes.as_deref()),
    ];

    let mut description = FORMAT.to_owned();
    for (name, value) in fields {
        if let Some(value) = value.map(plain_line) {
            let value = &value[..value.floor_char_boundary(VALUE_BYTES_MAX)];
            description += &format!("\n{name}: {value}");
        }
    }
    description
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::types::TimeMs;

    use super::*;
    use crate::files::Stage;

    #[test]
    fn header_cannot_overflow_the_description_or_add_fields() {
        let text = format!("\nSource: hf:forged/{}", "é".repeat(2_000));
        let header = Header {
            name: Some(text.clone()),
            licence: Some(text.clone()),
            parameters: u64::MAX,
            ..Header::default()
        };
        let files = FileSet {
            parts: vec![
                BlobRef {
                    size: u64::MAX,
                    ..BlobRef::of(b"")
                };
                2
            ],
            projector: None,
        };
        let about = description(&header, &text, Some(&"0".repeat(2_000)), &files);
        let stage = Stage::Candidate {
            replaces: "n".repeat(80),
            expires: TimeMs(u64::MAX),
        };
        let about = stage.describe(&about);
        assert!(
            about.len() <= 1_024 && about.lines().count() == 10,
            "{about}"
        );
    }
}
