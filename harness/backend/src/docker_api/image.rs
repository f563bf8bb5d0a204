//! The base image for nodes that run a host program, and diagnosis of glibc mismatches.

/// The default base image. It has a C library, which is all that the bundled programs need.
pub(crate) const IMAGE: &str = "debian:bookworm-slim";
/// Environment variable that overrides the base image.
const IMAGE_VAR: &str = "FIREDRILL_BASE_IMAGE";

/// Returns the base image to use.
pub(crate) fn base() -> String {
    let text = std::env::var(IMAGE_VAR).ok().filter(|name| !name.is_empty());
    text.unwrap_or_else(|| IMAGE.to_owned())
}

/// Returns a remedy if `log` shows that the program needs a newer glibc. `own` is the image configured for the system,
/// if any.
pub(crate) fn remedy(log: &str, own: Option<&str>) -> Option<String> {
    let needed = log.split("version `GLIBC_").skip(1).filter_map(|rest| {
        let (version, rest) = rest.split_once('\'')?;
        let (major, minor) = version.split_once('.')?;
        let number: (u32, u32) = (major.parse().ok()?, minor.parse().ok()?);
        rest.starts_with(" not found").then_some(number)
    });
    let (major, minor) = needed.max()?;
    let why = format!("its program needs glibc {major}.{minor} or newer");
    Some(match own {
        Some(image) => format!("{why}, which image {image} does not have: set `image` to one that does"),
        None => format!(
            "{why}, which image {} does not have: set {IMAGE_VAR} to one that does, such as the image of the \
             distribution that built the program",
            base()
        ),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remedy_names_glibc_version_and_setting() {
        let line = |version: &str| {
            format!("/srv: /lib/x86_64-linux-gnu/libc.so.6: version `GLIBC_{version}' not found (required by /srv)\n")
        };
        let log = ["2.38", "2.4", "2.39", "2.9"].map(line).concat();
        let text = remedy(&log, None).unwrap();
        assert!(text.contains("2.39") && text.contains(IMAGE_VAR), "{text}");
        let text = remedy(&log, Some("store:1")).unwrap();
        assert!(text.contains("store:1") && !text.contains(IMAGE_VAR), "{text}");
        assert_eq!(
            remedy("version `GLIBC_2.36' is what there is\nno such luck", None),
            None
        );
    }
}
