//! Shrinks a failing story by delta debugging. Pure: the caller plays the candidates.

/// Leaves out ever smaller runs of steps, for as long as `fails` holds for the rest.
pub(crate) fn shrink(mut steps: Vec<usize>, mut fails: impl FnMut(&[usize]) -> bool) -> Vec<usize> {
    let mut run = steps.len();
    while run > 1 {
        run = run.div_ceil(2).min(steps.len().max(1));
        // From the end, because the steps after the failure matter least.
        let mut end = steps.len();
        while end > 0 {
            let start = end.saturating_sub(run);
            let rest = [&steps[..start], &steps[end..]].concat();
            if fails(&rest) {
                steps = rest;
            }
            end = start;
        }
    }
    steps
}
