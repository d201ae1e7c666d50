"""The output folder. Whenever it exists, it holds the whole result of one run."""

import contextlib
import hashlib
import shutil

from artifacts.project import Failure, emptied

CHECKSUMS = "SHA256SUMS"
OBJECTIONS = "DO-NOT-PUBLISH.txt"


def check_replaceable(output):
    """Only an earlier result may be replaced. Any other file, such as a signature, could be the only copy."""
    if not output.exists():
        return
    ours = set()
    if (output / CHECKSUMS).exists():
        ours = {CHECKSUMS, *(line.partition("  ")[2] for line in (output / CHECKSUMS).read_text().splitlines())}
    if foreign := {file.name for file in output.iterdir()} - ours:
        raise Failure(f"{output} contains {min(foreign)}, which this command has not built; move it, or choose another --output")


def checksum_line(file):
    with open(file, "rb") as content:
        return f"{hashlib.file_digest(content, 'sha256').hexdigest()}  {file.name}\n"


@contextlib.contextmanager
def replacing(output, objections):
    """Yields an empty folder for the artifacts. If the block succeeds, that folder gets checksums and becomes `output`."""
    # A killed run leaves this folder behind, and the next run removes it.
    partial = emptied(output.with_name(f".{output.name}.partial"))
    try:
        new = emptied(partial / "new")
        yield new
        if objections:
            (new / OBJECTIONS).write_text("".join(f"- {each}\n" for each in objections))
        lines = [checksum_line(file) for file in sorted(new.iterdir())]
        (new / CHECKSUMS).write_text("".join(lines))
        check_replaceable(output)
        if output.exists():
            output.rename(partial / "old")
        new.rename(output)
    finally:
        shutil.rmtree(partial, ignore_errors=True)
