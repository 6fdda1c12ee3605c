//! Pages as bytes.

use super::*;
use crate::base::limits::{PAGE_LOGICAL_BYTES_MAX, PAGE_PACK_BYTES};

fn sealed(codec: &mut Codec, logical: &[u8]) -> (PageRef, Bytes) {
    let packed = codec.pack(logical);
    let extent = Extent { unit: 40, units: packed.units() };
    let (at, blocks) = packed.seal(extent, 9);
    (at, joined(&blocks).into())
}

fn changed(bytes: &Bytes, change: impl FnOnce(&mut [u8])) -> Bytes {
    let mut bytes = bytes.to_vec();
    change(&mut bytes);
    bytes.into()
}

#[test]
fn a_page_comes_back() {
    let mut codec = Codec::new(place(), PLAIN);
    let lens = [1, 100, 4_000, 4_048, 4_049, 20_000, logical_bytes_in(32), 1 << 20];
    for (seed, len) in (0..6).flat_map(|seed| lens.map(|len| (seed, len))) {
        let logical = content(seed, len);
        let (at, bytes) = sealed(&mut codec, &logical);
        assert_eq!(bytes.len(), at.units as usize * UNIT);
        assert_eq!(PageRef::decode(&at.encode()), Ok(at));
        assert_eq!(codec.open(at, &bytes).as_deref(), Ok(&logical[..]), "{len} B of {seed}");
    }
}

#[test]
fn a_page_is_packed_by_parts_as_it_is_at_once() {
    for (seed, len) in [(1, 100), (1, 4_100), (1, 250_000), (3, 250_000), (0, 1 << 20)] {
        let mut codec = Codec::new(place(), PLAIN);
        let page = Bytes::from(content(seed, len));
        let mut parts = 1;
        while !codec.prepare(&page) {
            parts += 1;
        }
        let is_noise = seed % 3 == 0 || len < UNIT;
        assert_eq!(parts, if is_noise { 1 } else { 1 + len.div_ceil(PAGE_PACK_BYTES) });
        let (at, bytes) = sealed(&mut codec, &page);
        assert_eq!(codec.open(at, &bytes), Ok(page.clone()));
        let (once, _) = sealed(&mut codec, &page);
        assert_eq!(at, once, "{len} B of {seed}");
        // One that was begun and given up leaves nothing in the next one.
        codec.prepare(&page);
        let other = content(seed + 1, len);
        let (at, bytes) = sealed(&mut codec, &other);
        assert_eq!(codec.open(at, &bytes).as_deref(), Ok(&other[..]));
    }
}

#[test]
fn what_does_not_compress_takes_no_unit_more() {
    let mut codec = Codec::new(place(), PLAIN);
    for units in [1, 2, 16, 32] {
        let logical = content(3, logical_bytes_in(units));
        assert_eq!(codec.pack(&logical).units() as usize, units);
        assert_eq!(codec.pack(&[&logical[..], b"!"].concat()).units() as usize, units + 1);
    }
    assert!(codec.pack(&content(1, logical_bytes_in(32))).units() <= 11, "a fifth of it is noise");
    assert!(codec.pack(&[5; PAGE_LOGICAL_BYTES_MAX]).units() <= 16);
}

#[test]
fn what_does_not_compress_is_not_copied_unless_it_would_keep_much_padding() {
    let mut codec = Codec::new(place(), PLAIN);
    for (len, is_shared) in [(100, false), (4_000, false), (61_500, true)] {
        let (at, bytes) = sealed(&mut codec, &content(3, len));
        let page = codec.open(at, &bytes).expect("an intact page");
        assert_eq!(bytes.as_ptr_range().contains(&page.as_ptr()), is_shared, "{len} B");
    }
}

#[test]
fn a_page_of_noise_with_some_text_in_it_is_compressed() {
    let mut codec = Codec::new(place(), PLAIN);
    let noise = content(3, logical_bytes_in(24));
    for at in [0, noise.len() / 2, noise.len()] {
        let text = &vec![7; 8 * UNIT][..];
        let page = [&noise[..at], text, &noise[at..]].concat();
        assert!(codec.pack(&page).units() <= 25, "text at {at}");
    }
}

#[test]
fn every_flipped_bit_is_found() {
    let mut codec = Codec::new(place(), PLAIN);
    for seed in [1, 3] {
        let (at, bytes) = sealed(&mut codec, &content(seed, 5_000));
        for bit in 0..at.stored as usize * 8 {
            let flipped = changed(&bytes, |bytes| bytes[bit / 8] ^= 1 << (bit % 8));
            assert!(codec.open(at, &flipped).is_err(), "bit {bit} of seed {seed}");
        }
        assert!(codec.open(at, &bytes).is_ok());
    }
}

#[test]
fn the_damage_is_told() {
    let mut codec = Codec::new(place(), PLAIN);
    let logical = content(1, 9_000);
    let (at, bytes) = sealed(&mut codec, &logical);
    assert_eq!(codec.open(at, &bytes.slice(..at.stored as usize - 1)), Err(PageDamage::Short));
    assert_eq!(codec.open(at, &changed(&bytes, |bytes| bytes.fill(0))), Err(PageDamage::NoPage));
    let flipped = changed(&bytes, |bytes| bytes[60] ^= 1);
    assert_eq!(codec.open(at, &flipped), Err(PageDamage::Changed { sequence: 9 }));

    let elsewhere = PageRef { unit: 41, ..at };
    let misplaced = PageDamage::Misplaced { shard: IDENTITY.shard, unit: 40 };
    assert_eq!(codec.open(elsewhere, &bytes), Err(misplaced));
    let mut of_shard = Codec::new(PageOwner { shard: ShardId(3), ..place() }, PLAIN);
    assert_eq!(of_shard.open(at, &bytes), Err(misplaced));
    let mut foreign = Codec::new(PageOwner { data_dir: 1, ..place() }, PLAIN);
    assert_eq!(foreign.open(at, &bytes), Err(PageDamage::Foreign));

    let newer = changed(&bytes, |bytes| bytes[8] = 3);
    let checksum = crc32c::crc32c(&newer[..at.stored as usize]);
    assert_eq!(codec.open(PageRef { checksum, ..at }, &newer), Err(PageDamage::Version(3)));
}

#[test]
fn a_body_expands_to_what_the_reference_says_or_not_at_all() {
    let mut codec = Codec::new(place(), PLAIN);
    // A valid frame of zstd whose page is larger than its header and reference admit.
    let (at, bytes) = sealed(&mut codec, &[1; 100_000]);
    for logical in [1_u32, 99_999, 100_001] {
        let lying = changed(&bytes, |bytes| bytes[40..44].copy_from_slice(&logical.to_le_bytes()));
        let checksum = crc32c::crc32c(&lying[..at.stored as usize]);
        let reference = PageRef { logical, checksum, ..at };
        assert_eq!(codec.open(reference, &lying), Err(PageDamage::Body), "{logical}");
    }
    assert_eq!(codec.open(at, &bytes).map(|page| page.len()), Ok(100_000));
}
