//! Memory that the decoder uses for hostile frames. This is a separate program, because it measures
//! the peak memory of the whole process.
#![cfg(target_os = "linux")]

use protocol::limits::{COMPACT_BYTES_MAX, FRAME_BYTES_MAX};
use protocol::wire::{Frame, WIRE_VERSION};

/// Most memory that one frame may take: sixteen times its maximum size.
const DECODING_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Peak memory of this process in bytes: address space, and resident memory. `None` if the system
/// does not report it.
#[expect(clippy::disallowed_methods, reason = "reads this process's memory use from /proc")]
fn peaks() -> Option<[usize; 2]> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let field = |name: &str| {
        let line = status.lines().find_map(|line| line.strip_prefix(name))?;
        line.split_whitespace().next()?.parse::<usize>().ok()
    };
    Some([field("VmPeak:")? * 1024, field("VmHWM:")? * 1024])
}

fn length(number: u64) -> Vec<u8> {
    [&[253][..], &number.to_le_bytes()].concat()
}

/// A frame up to the first item of a list: the envelope, `head` and the number of items.
fn frame_start(head: &[u8], count: u64) -> Vec<u8> {
    [&[WIRE_VERSION, 1, 0, 1, 1, 2, 0, 0][..], head, &length(count)].concat()
}

/// True if a list of only this item is valid when the remaining fields are empty.
fn is_valid(head: &[u8], item: &[u8]) -> bool {
    let frame = |fields| [&frame_start(head, 1), item, &vec![0; fields]].concat();
    (0..4).any(|fields| Frame::decode(&frame(fields)).is_ok())
}

/// A frame of the largest size: `head`, a count, and as many copies of `item` as fit.
fn filled(head: &[u8], item: &[u8], count: u64) -> Vec<u8> {
    let head = frame_start(head, count);
    let items = item.iter().copied().cycle().take(FRAME_BYTES_MAX - head.len());
    head.into_iter().chain(items).collect()
}

/// Every list that a frame can contain, with its smallest item, which grows most when it is
/// decoded.
fn bombs() -> Vec<(&'static str, Vec<u8>)> {
    let key = [7; 16];
    let delta = |rest: &[u8]| [&[3, 1, 1, 1][..], &key, &[0], rest].concat();
    let commit = [&[4, 1, 1][..], &key, &[0, 0]].concat();
    let end = [&key[..], &[1, 0, 0]].concat();
    let empty = [&key[..], &[0, 0, 0, 0, 0, 0]].concat();
    // No header, `base` and `version` empty. The attributes follow, or the elements of one.
    let attributes = delta(&[0, 0, 0]);
    let within = |content: &[u8]| [&delta(&[0, 0, 0, 1, 1, b'a', 0])[..], content].concat();
    vec![
        ("deltas that end", [&[0, 1][..]].concat(), end.clone()),
        ("deltas that change nothing", vec![0, 1], empty),
        ("refusals", vec![1, 1], [&key[..], &[2]].concat()),
        ("versions in refusals", vec![1, 1], [&key[..], &[0, 0]].concat()),
        ("a version", delta(&[0]), vec![1, 1]),
        ("attributes", attributes, vec![1, b'a', 0, 0]),
        ("tallies", within(&[1]), vec![1, 1, 1, 1]),
        ("elements", within(&[2]), vec![0, 0]),
        ("elements with a stamp", within(&[2]), vec![0, 1, 1, 1]),
        ("bytes of a value", within(&[3]), vec![0]),
        ("edits", commit.clone(), vec![2, 1, b'a']),
        ("digests", vec![8, 1], [&[0][..], &[7; 16]].concat()),
        ("entries of a list", vec![10, 1, 1, 0], [&key[..], &[0]].concat()),
        ("wants", vec![11, 1], [&key[..], &[0]].concat()),
        ("absent keys", vec![12, 1, 0], key.to_vec()),
        ("supplied deltas", vec![12, 1], end),
    ]
    .into_iter()
    .flat_map(|(label, head, item)| {
        // Otherwise the decoder stops early, and the test measures nothing. Elements without a
        // stamp are invalid, but are refused only after the whole list is decoded.
        assert!(is_valid(&head, &item) || label == "elements", "{label}: outdated encoding");
        let fits = (FRAME_BYTES_MAX / item.len()) as u64;
        [fits - 16, 1 << 40].map(|count| (label, filled(&head, &item, count)))
    })
    .collect()
}

/// A compact batch of the largest size, with the smallest deltas.
fn compact_bomb() -> Vec<u8> {
    let delta = [&[7; 16][..], &[0, 0, 0]].concat();
    let count = (COMPACT_BYTES_MAX - 5) / delta.len();
    let head =
        [WIRE_VERSION, 1, 0, 1, 1, 2, 0, 0, 200, 1, 0, 0x80 | count as u8, (count >> 7) as u8];
    [&head[..], &delta.repeat(count)].concat()
}

/// Tests rule frame-format (W1): a frame takes a limited amount of memory, whatever it contains.
#[test]
#[ignore = "long; `cargo x ci test` runs it"]
fn no_frame_makes_the_decoder_take_much_memory() {
    let bombs = bombs();
    let before = peaks().expect("Linux reports the peak memory");
    assert!(Frame::decode(&compact_bomb()).is_ok());
    for (label, bytes) in &bombs {
        assert_eq!(bytes.len(), FRAME_BYTES_MAX, "{label}");
        let read = Frame::decode(bytes).is_ok();
        let after = peaks().expect("peak memory was readable before");
        let grown = [after[0] - before[0], after[1] - before[1]];
        println!("{label}: read {read}, peaks grew by {grown:?} bytes");
        assert!(grown.iter().all(|bytes| *bytes < DECODING_BYTES_MAX), "{label}: {grown:?}");
    }
}
