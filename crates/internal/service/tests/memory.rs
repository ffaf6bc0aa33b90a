//! `/mem`. The test has a process of its own, so that nothing else allocates.

async fn allocated() -> usize {
    service::mem().await.expect("statistics").parse().expect("a number")
}

/// Repeats the request, because a worker that gets no processor time can miss one.
async fn assert_allocated(expected: usize) {
    const TOLERANCE_BYTES: usize = 100_000;
    let mut seen = Vec::new();
    while seen.last().is_none_or(|last| expected.abs_diff(*last) > TOLERANCE_BYTES) {
        assert!(seen.len() < 10, "expected {expected} bytes, got {seen:?}");
        seen.push(allocated().await);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn memory_of_a_worker_counts_until_it_is_freed() {
    // As in a node, the total is far above what other threads have not published.
    let _program = vec![1_u8; 4 << 20];
    let before = allocated().await;
    for (count, bytes) in [(500, 1_024), (1, 64 << 20)] {
        let held = tokio::spawn(async move { vec![vec![1_u8; bytes]; count] }).await.unwrap();
        assert_allocated(before + count * bytes).await;
        drop(held);
        assert_allocated(before).await;
    }
}
