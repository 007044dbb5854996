//! Figures, and the chart of the last day.

use maud::{Markup, html};

use super::html::{counted, number};

/// A bar for each hour up to the current one, with a scale. Its description is for those who cannot see it.
pub(super) fn chart(hours: &[u64]) -> Markup {
    let (width, height) = (8, 100);
    let most = hours.iter().copied().max().unwrap_or_default();
    let (top, total) = (round_up(most), hours.iter().sum());
    html! {
        figure.card {
            figcaption { "New events per hour" }
            div.chart role="img" aria-label={ (counted(total, "event")) " in the last 24 hours, and " (number(most)) " in the busiest hour" } {
                div.scale { span { (number(top)) } span { (number(top / 2)) } span { "0" } }
                svg viewBox={ "0 0 " (width * hours.len()) " " (height) } preserveAspectRatio="none" {
                    @for (index, events) in hours.iter().enumerate() {
                        // A bar that stands for something can be seen.
                        @let bar = (events * height).div_ceil(top);
                        rect x=(width * index) y=(height - bar) width=(width - 1) height=(bar) {
                            title {
                                (counted(*events, "event"))
                                @match hours.len() - 1 - index { 0 => " this hour", ago => { ", " (ago) " h ago" } }
                            }
                        }
                    }
                }
                div.times { @for time in ["24 h ago", "18 h", "12 h", "6 h", "now"] { span { (time) } } }
            }
        }
    }
}

/// The next round number whose half is round too.
fn round_up(most: u64) -> u64 {
    let step = 2 * 10_u64.pow(most.max(1).ilog10());
    most.max(1).next_multiple_of(step)
}

/// Large numbers with their labels.
pub(super) fn figures(figures: &[(String, &str)]) -> Markup {
    html! { div.figures { @for (figure, label) in figures { div { b { (figure) } " " (label) } } } }
}

#[cfg(test)]
mod tests {
    use super::{chart, round_up};

    #[test]
    fn relay_61_the_chart_has_a_scale_and_a_description() {
        assert_eq!([0, 3, 10, 151, 999].map(round_up), [2, 4, 20, 200, 1000]);
        let page = chart(&[0, 1, 1000]).into_string();
        assert_eq!(page.matches("<rect").count(), 3);
        for part in [
            "<span>2,000</span><span>1,000</span>",
            "1,001 events in the last 24 hours, and 1,000 in the busiest hour",
            "height=\"0\"><title>0 events, 2 h ago",
            "height=\"1\"><title>1 event, 1 h ago",
            "height=\"50\"><title>1,000 events this hour",
        ] {
            assert!(page.contains(part), "{part}: {page}");
        }
    }
}
