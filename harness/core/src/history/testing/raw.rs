//! Takes a history file apart and puts it together again, for tests of damaged files.

use std::{fs, path::Path};

use crate::history::file::codec::{self, JSON, PREFIX_BYTES, parse_prefix};

/// Returns a JSON record with this body, which need not be valid.
#[must_use]
pub fn json_record(body: &[u8]) -> Vec<u8> {
    codec::json_record(body)
}

/// Returns the uncompressed records of the intact history at `path`, including the header and the closing record.
#[must_use]
pub fn records(path: &Path) -> Vec<Vec<u8>> {
    let bytes = zstd::decode_all(fs::File::open(path).expect("a file")).expect("a zstd stream");
    let (mut rest, mut records) = (&bytes[..], Vec::new());
    while let Some((_, length)) = parse_prefix(rest) {
        let record = rest.split_off(..PREFIX_BYTES + length).expect("a whole record");
        records.push(record.to_vec());
    }
    records
}

/// Returns the contents of a file with these records.
#[must_use]
pub fn pack(records: &[Vec<u8>]) -> Vec<u8> {
    zstd::encode_all(&records.concat()[..], 1).expect("compressing to memory cannot fail")
}

/// Applies `edit` to the text of each JSON record. The closing record stays as it is.
#[must_use]
pub fn edit_json(records: &[Vec<u8>], edit: impl Fn(&str) -> String) -> Vec<Vec<u8>> {
    let edit = |record: &Vec<u8>| match record[0] {
        JSON => json_record(edit(str::from_utf8(&record[PREFIX_BYTES..]).expect("UTF-8")).as_bytes()),
        _ => record.clone(),
    };
    records.iter().map(edit).collect()
}
