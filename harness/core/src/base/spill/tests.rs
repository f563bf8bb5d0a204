use std::hint::black_box;

use proptest::prelude::*;

use super::{file::LARGE_BYTES, *};

#[global_allocator]
static ALLOCATOR: Allocator = Allocator(System);

fn start_spilling() {
    start(tempfile::tempdir().unwrap().path());
    assert!(is_active());
}

fn is_in_file<T>(list: &[T]) -> bool {
    file_of(list.as_ptr().cast_mut().cast()).is_some()
}

#[test]
fn only_a_thread_that_spills_uses_the_file() {
    let mut grown = vec![7_u8; 100];
    start_spilling();
    assert!(!is_in_file(&grown));
    grown.resize(1000, 7);
    assert!(is_in_file(&grown) && is_in_file(&vec![0_u8; LARGE_BYTES]));
    let other = std::thread::spawn(move || {
        grown.resize(10_000, 7);
        grown
    });
    let grown = other.join().unwrap();
    assert!(!is_in_file(&grown) && grown.iter().all(|it| *it == 7));
}

#[test]
fn a_large_block_grows_in_place_and_leaves_no_data_behind() {
    start_spilling();
    let mut block = vec![7_u8; LARGE_BYTES];
    let address = block.as_ptr();
    block.reserve_exact(LARGE_BYTES);
    assert_eq!(block.as_ptr(), address);
    block.truncate(5000);
    block.shrink_to_fit();
    assert_eq!(block, [7; 5000]);
    drop(block);
    let zeroed = black_box(vec![0_u8; LARGE_BYTES]);
    assert!(zeroed.iter().step_by(1000).all(|it| *it == 0));
}

#[test]
fn a_block_that_the_disk_cannot_hold_ends_spilling() {
    start_spilling();
    assert!(Vec::<u8>::new().try_reserve(1 << 60).is_err());
    assert!(!is_active());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(20))]

    #[test]
    fn blocks_keep_their_contents(
        steps in prop::collection::vec((0..8_u8, prop_oneof![9 => 0..5000_usize, 1 => 0..6_000_000_usize], any::<bool>()), 0..60),
    ) {
        start_spilling();
        let mut blocks = vec![Vec::new(); 8];
        for (number, size, spills) in steps {
            set_active(spills);
            let block: &mut Vec<u8> = &mut blocks[usize::from(number)];
            block.truncate(size);
            block.append(&mut vec![number; size - block.len()]);
            block.shrink_to_fit();
        }
        for (number, block) in (0..).zip(blocks) {
            prop_assert!(block == vec![number; block.len()]);
        }
    }
}
