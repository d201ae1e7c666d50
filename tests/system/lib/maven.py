"""Fetches jars from Maven Central into the test environment.

class_path("org.apache.zookeeper:zookeeper:3.9.6", without=["ch.qos.logback:*"])
"""

import fcntl
import hashlib
import subprocess
from pathlib import Path

from tests.system import TEST_ENV

FOLDER = Path(TEST_ENV, "maven")
GOAL = "org.apache.maven.plugins:maven-dependency-plugin:3.8.1:build-classpath"


def _element(name, coordinates, more=""):
    fields = zip(("groupId", "artifactId", "version", "classifier"), coordinates.split(":"))
    return f"<{name}>{''.join(f'<{key}>{value}</{key}>' for key, value in fields)}{more}</{name}>"


def _pom(artifacts, boms, without):
    exclusions = f"<exclusions>{''.join(_element('exclusion', each) for each in without)}</exclusions>"
    imports = "".join(_element("dependency", each, "<type>pom</type><scope>import</scope>") for each in boms)
    return _element(
        "project",
        "zoo-test:jars:1",
        f"""<modelVersion>4.0.0</modelVersion>
        <dependencyManagement><dependencies>{imports}</dependencies></dependencyManagement>
        <dependencies>{"".join(_element("dependency", each, exclusions) for each in artifacts)}</dependencies>""",
    )


def class_path(*artifacts, boms=(), without=()):
    """Returns the class path of `artifacts` and their dependencies, and downloads what is missing.

    An artifact is GROUP:NAME:VERSION[:CLASSIFIER]. `boms` choose the versions of dependencies. `without` lists dependencies
    to leave out, as GROUP:NAME or GROUP:*."""
    pom = _pom(artifacts, boms, without)
    project = FOLDER / "projects" / hashlib.sha256(pom.encode()).hexdigest()[:16]
    result = project / "class-path"
    if not _is_usable(result):
        project.mkdir(parents=True, exist_ok=True)
        # Maven 3.8 does not lock its repository.
        with open(FOLDER / "lock", "w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            if not _is_usable(result):
                print(f"downloading {artifacts[0]} and its dependencies", flush=True)
                _resolve(project, pom).rename(result)
    return result.read_text()


def _is_usable(result):
    """The paths are absolute, so they break when the clone moves."""
    return result.exists() and all(Path(jar).exists() for jar in result.read_text().split(":"))


def _resolve(project, pom):
    (project / "pom.xml").write_text(pom)
    (project / ".mvn").mkdir(exist_ok=True)
    (project / ".mvn/jvm.config").write_text("-XX:+UseSerialGC -XX:TieredStopAtLevel=1")
    options = [f"-Dmaven.repo.local={FOLDER / 'repository'}", "-Dmdep.outputFile=new", "-DincludeScope=runtime"]
    done = subprocess.run(["mvn", "--batch-mode", "--quiet", *options, GOAL], cwd=project, capture_output=True, text=True)
    if done.returncode != 0:
        raise RuntimeError(f"Maven cannot resolve {project}/pom.xml:\n{(done.stdout + done.stderr)[:3000]}")
    return project / "new"
