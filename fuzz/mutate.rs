//! Seeded mutation fuzzing without coverage feedback. The tests of two packages include this file.
//!
//! Each mutant depends only on the seed and its index, so it can be reproduced without generating the earlier ones.

use std::{
    fs,
    panic::{AssertUnwindSafe, catch_unwind},
    path::{Path, PathBuf},
    time::Duration,
};

use rand::{Rng as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;

/// Default number of inputs per target. `FUZZ_COUNT` overrides it.
const COUNT: u64 = 3000;
/// Default time limit per target. `FUZZ_SECONDS` overrides it.
const SECONDS: u64 = 10;
/// Default seed. `FUZZ_SEED` overrides it.
const SEED: u64 = 2014;
/// Maximum number of mutations per mutant.
const MUTATIONS_MAX: u64 = 6;
/// Maximum length of a mutant.
const BYTES_MAX: usize = 1 << 16;

/// Returns the corpus directory of `target`.
pub(crate) fn corpus_of(target: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../../fuzz/corpus")
        .join(target)
}

/// Returns the paths and contents of all files under `dir`, sorted.
pub(crate) fn files(dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut found = Vec::new();
    let entries = fs::read_dir(dir).unwrap_or_else(|error| panic!("{}: {error}", dir.display()));
    for entry in entries {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            found.extend(files(&path));
        } else {
            let bytes = fs::read(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
            found.push((path, bytes));
        }
    }
    found.sort();
    found
}

/// Asserts that the committed corpus matches the generated files. With `FUZZ_CORPUS=write`, writes them first.
pub(crate) fn assert_corpus_current(target: &str, made: &[(&str, Vec<u8>)]) {
    let dir = corpus_of(target);
    if std::env::var("FUZZ_CORPUS").is_ok_and(|value| value == "write") {
        fs::create_dir_all(&dir).expect("the directory can be created");
        for (name, bytes) in made {
            fs::write(dir.join(name), bytes).expect("the file can be written");
        }
    }
    for (name, bytes) in made {
        let kept = fs::read(dir.join(name)).unwrap_or_default();
        assert!(
            kept == *bytes,
            "fuzz/corpus/{target}/{name} is out of date; run FUZZ_CORPUS=write cargo test fuzz_smoke"
        );
    }
}

/// Feeds `target` every file of `corpus`, then mutants, until the count or the time limit is reached.
///
/// # Panics
/// Panics if `target` does, after printing the command that reproduces the input.
#[expect(
    clippy::disallowed_methods,
    reason = "the time limit only affects how many mutants are tried"
)]
pub(crate) fn smoke(name: &str, corpus: &[Vec<u8>], target: impl Fn(&[u8])) {
    let number = |key: &str, unless: u64| {
        std::env::var(key)
            .ok()
            .and_then(|text| text.parse().ok())
            .unwrap_or(unless)
    };
    let (seed, first) = (number("FUZZ_SEED", SEED), number("FUZZ_FIRST", 0));
    let count = number("FUZZ_COUNT", COUNT);
    let within = Duration::from_secs(number("FUZZ_SECONDS", SECONDS));
    let tell = std::env::var_os("FUZZ_TELL").is_some();
    assert!(!corpus.is_empty(), "{name} has no corpus");
    let began = std::time::Instant::now();
    let mut done = 0;
    for index in first..first.saturating_add(count) {
        if tell {
            eprintln!("{name}: {index}");
        }
        // The unmodified corpus files come first.
        let whole = usize::try_from(index).ok().and_then(|index| corpus.get(index));
        let input = whole.cloned().unwrap_or_else(|| mutant(corpus, seed, index));
        if let Err(panic) = catch_unwind(AssertUnwindSafe(|| target(&input))) {
            eprintln!(
                "{name}: mutant {index} of seed {seed} ({} bytes) failed; reproduce:\n  FUZZ_SEED={seed} \
                 FUZZ_FIRST={index} FUZZ_COUNT=1 cargo test fuzz_smoke::{name}\n{:?}",
                input.len(),
                String::from_utf8_lossy(&input[..input.len().min(400)])
            );
            std::panic::resume_unwind(panic);
        }
        done += 1;
        if began.elapsed() >= within && done >= corpus.len() {
            break;
        }
    }
    println!(
        "{name}: {done} inputs of seed {seed} in {:.1} s",
        began.elapsed().as_secs_f64()
    );
}

/// Returns mutant number `index` of `corpus`.
pub(crate) fn mutant(corpus: &[Vec<u8>], seed: u64, index: u64) -> Vec<u8> {
    let mut rng = ChaCha8Rng::seed_from_u64(seed ^ index.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    let mut bytes = pick(&mut rng, corpus).clone();
    for _ in 0..=rng.next_u64() % MUTATIONS_MAX {
        change(&mut rng, corpus, &mut bytes);
    }
    bytes.truncate(BYTES_MAX);
    bytes
}

fn pick<'a, T>(rng: &mut ChaCha8Rng, of: &'a [T]) -> &'a T {
    &of[below(rng, of.len())]
}

/// Returns a random number below `end`, or 0 if `end` is 0.
fn below(rng: &mut ChaCha8Rng, end: usize) -> usize {
    let end = u64::try_from(end).unwrap_or(u64::MAX).max(1);
    usize::try_from(rng.next_u64() % end).unwrap_or(0)
}

fn change(rng: &mut ChaCha8Rng, corpus: &[Vec<u8>], bytes: &mut Vec<u8>) {
    /// Boundary values of integer types, inserted as text or as bytes.
    const EDGES: [u64; 8] = [0, 1, 127, 255, 65_535, u32::MAX as u64, i64::MAX as u64, u64::MAX];
    let at = below(rng, bytes.len());
    match rng.next_u64() % 9 {
        // Flip a bit.
        0 if !bytes.is_empty() => bytes[at] ^= 1 << below(rng, 8),
        // Replace a byte.
        1 if !bytes.is_empty() => bytes[at] = u8::try_from(below(rng, 256)).unwrap_or(0),
        // Truncate.
        2 => bytes.truncate(at),
        // Delete a range.
        3 => drop(bytes.drain(at..(at + 1 + below(rng, 16)).min(bytes.len()).max(at))),
        // Duplicate a range.
        4 => {
            let piece = bytes[at..(at + 1 + below(rng, 64)).min(bytes.len())].to_vec();
            bytes.splice(at..at, piece);
        }
        // Replace the tail with the tail of another file.
        5 => {
            let other = pick(rng, corpus);
            bytes.truncate(at);
            bytes.extend_from_slice(&other[below(rng, other.len())..]);
        }
        // Copy a line to another position.
        6 => {
            let lines: Vec<Vec<u8>> = bytes
                .split_inclusive(|byte| *byte == b'\n')
                .map(<[u8]>::to_vec)
                .collect();
            if !lines.is_empty() {
                let (line, to) = (pick(rng, &lines).clone(), below(rng, lines.len()));
                let to: usize = lines[..to].iter().map(Vec::len).sum();
                bytes.splice(to..to, line);
            }
        }
        // Replace a decimal number with a boundary value.
        7 => {
            let is_digit = |byte: &u8| byte.is_ascii_digit();
            if let Some(from) = bytes[at..].iter().position(is_digit).map(|from| at + from) {
                let len = bytes[from..].iter().take_while(|byte| is_digit(byte)).count();
                bytes.splice(from..from + len, pick(rng, &EDGES).to_string().into_bytes());
            }
        }
        // Overwrite bytes with a little-endian boundary value.
        _ => {
            let number = pick(rng, &EDGES).to_le_bytes();
            let number = &number[..1 << below(rng, 4)];
            let end = (at + number.len()).min(bytes.len());
            bytes.splice(at..end, number.iter().copied());
        }
    }
}
