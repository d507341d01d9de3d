//! Compares the traversals with naive ones on a list of edges, and triggers their limits.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};

use proptest::collection::vec;
use proptest::prelude::*;

use super::traversal::Checkpoint;
use super::*;
use crate::vector::RowSet;

/// Source, target and weight.
type Row = (u8, u8, f64);

/// Few distinct weights make ties, and the tenths are rounded when they are added.
const WEIGHTS: [f64; 7] = [-0.0, 0.0, 0.1, 0.2, 0.3, 1.0, 2.0];

/// An edge is missing, as a deleted row is, or fails the filter, or passes it.
#[derive(Debug)]
struct Case {
    rows: Vec<Option<(Row, bool)>>,
    direction: Direction,
}

impl Case {
    fn of(rows: &[Row]) -> Self {
        Self {
            rows: rows.iter().map(|row| Some((*row, true))).collect(),
            direction: Direction::Out,
        }
    }

    fn run<T>(&self, traverse: impl FnOnce(Traversal, &[f64]) -> T) -> T {
        let mut builder = GraphBuilder::new(self.rows.len() as u32);
        let mut filter = RowSet::none(self.rows.len());
        let mut weights = vec![f64::NAN; self.rows.len()];
        for (number, row) in self.rows.iter().enumerate().rev() {
            let Some(((source, target, weight), passes)) = *row else { continue };
            builder.add(number as u32, &[source], &[target]);
            if passes {
                filter.insert(number as u32);
                weights[number] = weight;
            }
        }
        let peak_bytes = builder.peak_bytes();
        let graph = builder.finish();
        assert!(graph.bytes() <= peak_bytes);
        let traversal = Traversal {
            graph: &graph,
            direction: self.direction,
            filter: Some(&filter),
            visited_nodes_max: u64::MAX,
            checkpoint: &|_| Ok(()),
        };
        traverse(traversal, &weights)
    }

    /// The number, far end and weight of each edge that can be followed from `node`.
    fn steps(&self, node: u8) -> Vec<(usize, u8, f64)> {
        let mut steps = Vec::new();
        for (number, row) in self.rows.iter().enumerate() {
            let Some(((source, target, weight), true)) = *row else { continue };
            if source == node && self.direction != Direction::In {
                steps.push((number, target, weight));
            }
            if target == node && self.direction != Direction::Out {
                steps.push((number, source, weight));
            }
        }
        steps
    }

    /// Records the cost of every loopless continuation of `path` that ends at `to`.
    fn all_paths(&self, path: Vec<u8>, cost: f64, to: u8, all: &mut BTreeMap<Vec<u8>, f64>) {
        let last = path[path.len() - 1];
        if last == to {
            let known = all.entry(path).or_insert(cost);
            *known = known.min(cost);
            return;
        }
        for (_, next, weight) in self.steps(last).into_iter().filter(|it| !path.contains(&it.1)) {
            self.all_paths([&path[..], &[next]].concat(), cost + weight, to, all);
        }
    }
}

fn cases() -> impl Strategy<Value = Case> {
    let row = (0..8_u8, 0..8_u8, prop::sample::select(&WEIGHTS[..]));
    let rows = vec(prop::option::weighted(0.9, (row, prop::bool::weighted(0.9))), 0..36);
    let direction = prop::sample::select(&[Direction::Out, Direction::In, Direction::Both][..]);
    (rows, direction).prop_map(|(rows, direction)| Case { rows, direction })
}

fn find(graph: &Graph, ids: &[u8]) -> Vec<Node> {
    ids.iter().filter_map(|id| graph.find(&[*id])).collect()
}

proptest! {
    #[test]
    fn neighbors_are_the_edges_of_the_nodes_once_each(case in cases(), ids in vec(0..9_u8, 0..4)) {
        let numbers: BTreeSet<_> = ids.iter().flat_map(|id| case.steps(*id)).map(|it| it.0).collect();
        let expected = numbers.into_iter().map(|number| {
            let ((source, target, _), _) = case.rows[number].unwrap();
            (number as u32, source, target)
        });
        let found = case.run(|traversal, _| {
            let id = |node| traversal.graph.id(node)[0];
            let edges = traversal.neighbors(&find(traversal.graph, &ids)).unwrap();
            Vec::from_iter(edges.iter().map(|it| (it.number, id(it.source), id(it.target))))
        });
        prop_assert_eq!(found, Vec::from_iter(expected));
    }

    #[test]
    fn hops_are_ordered_by_distance_and_id(
        case in cases(), ids in vec(0..9_u8, 0..3), hops in 1..5_u32, enough in 0..9_usize,
    ) {
        let mut distances: BTreeMap<u8, u32> = ids.iter().map(|id| (*id, 0)).collect();
        for distance in 1..=hops {
            for (_, next, _) in Vec::from_iter(distances.keys().flat_map(|id| case.steps(*id))) {
                distances.entry(next).or_insert(distance);
            }
        }
        let expected = distances.into_iter().filter(|it| it.1 > 0).map(|it| (it.1, it.0));
        let expected = BTreeSet::from_iter(expected).into_iter().take(enough + 1);
        let found = case.run(|traversal, _| {
            let reached = traversal.hops(&find(traversal.graph, &ids), hops, enough).unwrap();
            let reached = reached.iter().map(|it| (it.distance, traversal.graph.id(it.node)[0]));
            Vec::from_iter(reached.take(enough + 1))
        });
        prop_assert_eq!(found, Vec::from_iter(expected));
    }

    #[test]
    fn paths_are_the_cheapest_of_all_loopless_ones(
        case in cases(), ends in [0..8_u8, 0..8_u8], count in 1..=10_usize,
    ) {
        let found = case.run(|traversal, weights| {
            let nodes = find(traversal.graph, &ends).try_into().ok()?;
            let paths = traversal.paths(nodes, count, Some(weights)).unwrap();
            let ids = |path: &Path| path.nodes.iter().map(|it| traversal.graph.id(*it)[0]).collect();
            Some(paths.iter().map(|path| (ids(path), path.cost)).collect::<Vec<(Vec<u8>, f64)>>())
        });
        let Some(found) = found else { return Ok(()) };
        let mut all = BTreeMap::new();
        case.all_paths(vec![ends[0]], 0.0, ends[1], &mut all);
        let mut costs: Vec<f64> = all.values().copied().collect();
        costs.sort_by(f64::total_cmp);
        prop_assert_eq!(found.len(), costs.len().min(count));
        for ((ids, cost), expected) in found.into_iter().zip(costs) {
            prop_assert_eq!(all.remove(&ids), Some(cost));
            prop_assert!((cost - expected).abs() < 1e-9, "{cost} instead of {expected}");
        }
    }
}

#[test]
fn a_path_that_branches_from_the_second_of_two_tied_paths_is_found() {
    let short = [(0, 1, 1.0), (1, 9, 1.0), (0, 2, 1.0), (2, 9, 2.0), (1, 3, 1.0), (3, 9, 1.0)];
    let detours = [(3, 4, 1.0), (4, 9, 1.0), (2, 5, 1.0), (5, 9, 8.0)];
    Case::of(&[&short[..], &detours].concat()).run(|traversal, weights| {
        let ends = find(traversal.graph, &[0, 9]).try_into().unwrap();
        let paths = traversal.paths(ends, 4, Some(weights)).unwrap();
        assert_eq!(Vec::from_iter(paths.iter().map(|path| path.cost)), [2.0, 3.0, 3.0, 4.0]);
    });
}

/// The errors of the three traversals from node 0, of which the last goes to node 199.
fn failures(traversal: Traversal) -> [Option<TraversalError>; 3] {
    let ends = find(traversal.graph, &[0, 199]);
    [
        traversal.neighbors(&ends[..1]).err(),
        traversal.hops(&ends[..1], 16, usize::MAX).err(),
        traversal.paths([ends[0], ends[1]], 3, None).err(),
    ]
}

/// 200 nodes, each joined to node 0 by 50 edges.
fn star() -> Case {
    Case::of(&Vec::from_iter((0..10_000).map(|number| (0, (number % 200) as u8, 1.0))))
}

#[test]
fn the_limit_counts_distinct_nodes() {
    star().run(|traversal, _| {
        for failure in failures(Traversal { visited_nodes_max: 200, ..traversal }) {
            assert!(failure.is_none());
        }
        for failure in failures(Traversal { visited_nodes_max: 199, ..traversal }) {
            assert!(matches!(failure, Some(TraversalError::TooManyNodes)));
        }
    });
}

#[test]
fn the_checkpoint_sees_memory_grow_and_is_not_called_after_it_refuses() {
    let refusals = Cell::new(0);
    let checkpoint: Checkpoint = &|bytes| {
        refusals.set(refusals.get() + usize::from(bytes > 1000));
        if bytes > 1000 { Err("too large".into()) } else { Ok(()) }
    };
    star().run(|traversal, _| {
        for failure in failures(Traversal { checkpoint, ..traversal }) {
            assert!(matches!(failure, Some(TraversalError::Stopped(_))));
        }
    });
    assert_eq!(refusals.get(), 3);
}
