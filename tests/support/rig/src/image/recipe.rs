//! What the rig's images are made of.

use sha2::{Digest, Sha256};

/// Changes whenever the building code would make another image from the same recipe.
const FORMAT: u32 = 2;

/// Images of Debian packages with one application layer on top.
#[derive(Clone, Copy, Debug)]
pub struct Recipe {
    pub name: &'static str,
    pub suite: &'static str,
    /// One layer each, above the base system, in all versions.
    pub packages: &'static [Packages],
    /// The application layer's files: path and text, in which `@VERSION@` is replaced.
    pub files: &'static [(&'static str, &'static str)],
    pub command: &'static [&'static str],
    /// One image each.
    pub versions: &'static [Version],
    /// Adds what tar can hold and packages seldom do.
    pub corners: Corners,
}

/// What sets an image apart from the others of its recipe, besides the application layer.
#[derive(Clone, Copy, Debug)]
pub struct Version {
    pub tag: &'static str,
    /// One layer each, between the packages of all versions and the application layer.
    pub packages: &'static [Packages],
    /// In addition to the recipe's, or in their place.
    pub files: &'static [(&'static str, &'static str)],
}

/// What is installed together, as one layer.
#[derive(Clone, Copy, Debug)]
pub struct Packages {
    pub names: &'static [&'static str],
    /// Dependencies that no run needs, replaced by empty packages of that name.
    pub stand_ins: &'static [&'static str],
}

/// Whether the application layer has whiteouts, devices, capabilities, odd names and so on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Corners {
    Present,
    Absent,
}

const PYTHON: Packages = Packages { names: &["python3"], stand_ins: &[] };

const V1: Version = Version { tag: "v1", packages: &[], files: &[] };

/// The demo's: a Python service with its interpreter and libraries.
pub const SERVICE: Recipe = Recipe {
    name: "service",
    suite: "bookworm",
    packages: &[
        PYTHON,
        Packages { names: &["python3-numpy"], stand_ins: &[] },
        Packages { names: &["python3-pandas", "python3-lxml", "python3-cryptography"], stand_ins: &[] },
    ],
    files: &[
        ("app/service.py", include_str!("../../images/service.py")),
        ("app/report.py", include_str!("../../images/report.py")),
    ],
    command: &["python3", "/app/service.py"],
    versions: &[
        V1,
        Version { tag: "v2", ..V1 },
        Version {
            tag: "v3",
            packages: &[Packages { names: &["python3-scipy"], stand_ins: &["python3-pythran"] }],
            files: &[("app/report.py", include_str!("../../images/report-scipy.py"))],
        },
    ],
    corners: Corners::Present,
};

/// A Node.js service with many small layers. `v3` rebuilds the highest layer of packages with one more.
pub const NODE: Recipe = Recipe {
    name: "node",
    suite: "bookworm",
    packages: &[
        only(&["nodejs"]),
        only(&["node-ajv"]),
        only(&["node-async"]),
        only(&["node-commander"]),
        only(&["node-js-yaml"]),
        only(&["node-marked"]),
        only(&["node-mustache"]),
        only(&["node-semver"]),
        only(&["node-uuid"]),
        only(&["node-ws"]),
        only(&["node-moment"]),
    ],
    files: &[("app/server.js", include_str!("../../images/server.js"))],
    command: &["node", "/app/server.js"],
    versions: &[
        Version { packages: EXPRESS, ..V1 },
        Version { tag: "v2", packages: EXPRESS, ..V1 },
        Version { tag: "v3", packages: &[only(&["node-axios", "node-express", "node-lodash"])], ..V1 },
    ],
    corners: Corners::Absent,
};

const EXPRESS: &[Packages] = &[only(&["node-express", "node-lodash"])];

/// The lower layers of the Spark job. Spark's scripts call `ps`.
pub const JAVA: Recipe = Recipe {
    name: "java",
    packages: &[PYTHON, only(&["default-jre-headless", "procps"])],
    files: &[],
    command: &["java", "-version"],
    versions: &[V1],
    ..NODE
};

/// Eight images as people run them, with one base. `/app/start` ends when the application has done its first work.
pub const REAL: Recipe = Recipe {
    name: "real",
    packages: &[],
    files: &[],
    command: &["sh", "-c", "sh /app/start >&2 && echo ready && exec sleep 3600"],
    versions: &[
        Version { tag: "python", packages: &[PYTHON], files: &[(START, "python3 -c 'print(1)'")] },
        Version {
            tag: "node",
            packages: &[only(&["nodejs"])],
            files: &[(START, "node -e 'console.log(1)'")],
        },
        Version {
            tag: "nginx",
            packages: &[only(&["nginx"])],
            files: &[(START, "mkdir /var/log/nginx && nginx")],
        },
        Version { tag: "redis", packages: &[only(&["redis-server"])], files: &[(START, REDIS)] },
        Version {
            tag: "java",
            packages: &[only(&["default-jre-headless"])],
            files: &[(START, "java -version")],
        },
        Version { tag: "postgres", packages: &[only(&["postgresql"])], files: &[(START, POSTGRES)] },
        Version {
            tag: "gcc",
            packages: &[only(&["gcc", "libc6-dev"])],
            files: &[
                (START, "gcc /app/hello.c -o /tmp/hello && /tmp/hello"),
                ("app/hello.c", "#include <stdio.h>\nint main(void) { return puts(\"1\") < 0; }\n"),
            ],
        },
        Version {
            tag: "sklearn",
            packages: &[Packages {
                names: &["python3-flask", "python3-pandas", "python3-sklearn", "libopenblas0-pthread"],
                stand_ins: &["python3-pythran"],
            }],
            files: &[(START, "python3 -c 'import flask, pandas, sklearn.linear_model'")],
        },
    ],
    ..NODE
};

const START: &str = "app/start";
const REDIS: &str = "redis-server --daemonize yes && until redis-cli ping; do :; done";
const POSTGRES: &str = "cd /tmp && PATH=/usr/lib/postgresql/15/bin:$PATH setpriv --reuid postgres --regid postgres --clear-groups \
    sh -c 'initdb --no-sync db && echo select 1 | postgres --single -D db postgres'";

const fn only(names: &'static [&'static str]) -> Packages {
    Packages { names, stand_ins: &[] }
}

impl Recipe {
    pub fn tags(&self) -> Vec<&'static str> {
        self.versions.iter().map(|version| version.tag).collect()
    }

    /// Names what building it gives: equal keys, equal images (of the packages of that day).
    pub fn key(&self) -> String {
        let digest = Sha256::digest(format!("{FORMAT} {self:?}"));
        format!("{}-{}", self.name, hex::encode(&digest[..6]))
    }
}
