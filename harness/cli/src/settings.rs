//! The option `--set`.

use firedrill::scenario::{Grid, LoadedScenario};
use firedrill_core::base::Exit;

use crate::{
    error::{Ended, fail},
    output::colour,
};

/// One `--set`: a path and its values.
#[derive(Clone, Debug)]
pub(crate) struct Axis {
    pub(crate) path: String,
    pub(crate) values: Vec<String>,
}

impl std::str::FromStr for Axis {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (path, values) = text
            .split_once('=')
            .ok_or("write PATH=VALUES, such as 'load[0].rate=100/s,200/s'")?;
        let (mut depth, mut quote) = (0, None);
        let is_separator = |letter| {
            match (quote, letter) {
                (Some(open), _) => quote = quote.filter(|_| letter != open),
                (None, '"' | '\'') => quote = Some(letter),
                (None, '[' | '{') => depth += 1,
                (None, ']' | '}') => depth -= 1,
                (None, _) => return letter == ',' && depth == 0,
            }
            false
        };
        let values = Vec::from_iter(values.split(is_separator).map(|it| it.trim().to_owned()));
        if depth != 0 || quote.is_some() {
            return Err("a quote or a bracket is not closed");
        } else if values.iter().any(String::is_empty) {
            return Err("a value is empty; write \"\" for an empty text");
        }
        Ok(Self {
            path: path.to_owned(),
            values,
        })
    }
}

/// Returns the values of each path.
pub(crate) fn grid(axes: &[Axis]) -> Ended<Grid> {
    let mut grid = Grid::new();
    for Axis { path, values } in axes {
        if grid.insert(path.clone(), values.clone()).is_some() {
            return fail(
                Exit::Usage,
                format!("`{path}` is given twice; list its values once, with commas"),
            );
        }
    }
    Ok(grid)
}

/// Returns the scenario for each combination of its own sweep and `axes`.
pub(crate) fn combinations(loaded: &LoadedScenario, axes: &[Axis]) -> Ended<Vec<LoadedScenario>> {
    loaded
        .combinations(&grid(axes)?)
        .or_else(|error| fail(Exit::Invalid, error.render(colour())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commas_separate_values_outside_brackets_and_quotes() {
        let axis: Axis = "a[0].b=x = 1, [p, q],{ r: 1, s: 2 },'t,u'".parse().unwrap();
        assert_eq!(axis.path, "a[0].b");
        assert_eq!(axis.values, ["x = 1", "[p, q]", "{ r: 1, s: 2 }", "'t,u'"]);
        for invalid in ["a", "a=", "a=1,,2", "a=[1,2"] {
            assert!(invalid.parse::<Axis>().is_err(), "{invalid}");
        }
    }
}
