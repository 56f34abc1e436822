"""What deploy/package and deploy/release write. Installs nothing."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

from common import DEPLOY, version
from testbed import BINARY, REPOSITORY, WORK, run, succeeds


def pack(binary: Path = BINARY) -> tuple[Path, Path]:
    out = WORK / "out"
    run(DEPLOY / "package", binary, out)
    return next(out.glob("*.deb")), next(out.glob("*.tar.gz"))


def compile_launcher(*libraries: str | Path) -> Path:
    """Compiles a program that links the system's C and C++ libraries, and runs the binary under test."""
    launcher = WORK / "launcher"
    source = f'#include <unistd.h>\nint main(int, char **arguments) {{ return execv("{BINARY}", arguments); }}'
    run("g++", "-o", launcher, "-Wl,--no-as-needed", *libraries, "-x", "c++", "-", input=source)
    return launcher


def launcher_contents() -> None:
    """A development build may need conda-forge's RocksDB, and then cannot be packed itself."""
    contents(compile_launcher())


def shared_rocksdb() -> None:
    library = WORK / "librocksdb.so"
    run("g++", "-shared", "-o", library, "-x", "c++", "/dev/null")
    launcher = compile_launcher(library)
    for command in ([DEPLOY / "package", launcher, WORK / "out"], [DEPLOY / "image", launcher]):
        result = subprocess.run(command, capture_output=True, text=True)
        assert result.returncode == 1 and "needs a shared RocksDB library" in result.stderr, result
    assert not (WORK / "out").exists()


def contents(binary: Path = BINARY) -> None:
    deb, archive = pack(binary)
    assert run("sha256sum", "--check", "SHA256SUMS", cwd=deb.parent).count(": OK") == 3
    root = WORK / "root"
    run("dpkg-deb", "--raw-extract", deb, root)
    run("md5sum", "--check", "DEBIAN/md5sums", cwd=root)
    (root / "usr/local").mkdir()
    run("tar", "-xf", archive, "-C", root / "usr/local", "--strip-components=1")
    listed = (deb.parent / "CONTENTS.txt").read_text()
    assert "\nopenraft v" in listed and "\nobject_store v" in listed and f"({REPOSITORY}" not in listed

    for prefix, lib in (("usr", "lib"), ("usr/local", "usr/local/lib")):
        assert f"ExecStart=/{prefix}/bin/flotilla server" in (root / lib / "systemd/system/flotilla.service").read_text()
        share = root / prefix / "share"
        run(root / prefix / "bin/flotilla", "check", "config", share / "flotilla/single.toml")
        for file in ("man/man1/flotilla-server.1.gz", "bash-completion/completions/flotilla", "doc/flotilla/copyright"):
            assert (share / file).stat().st_size > 100 and listed.count(file) == 2, file

    assert run("dpkg-deb", "--field", deb, "Version") == version().replace("-", "~")
    depends = run("dpkg-deb", "--field", deb, "Depends")
    needed = max(map(int, re.findall(r"GLIBC_2\.(\d+)", run("readelf", "--version-info", binary))))
    assert int(re.search(r"libc6 \(>= 2\.(\d+)", depends)[1]) >= needed, depends
    assert ("libstdc++6" in depends) == ("libstdc++" in run("readelf", "--dynamic", binary)), depends
    assert run("dpkg-deb", "--field", deb, "Recommends") == "ca-certificates"


def lint() -> None:
    deb, _ = pack()
    subprocess.run(["lintian", "--allow-root", "--fail-on", "error,warning", deb], check=True)


def release() -> None:
    """Releases a copy of the checkout whose Makefile neither compiles nor tests."""
    copy, out = WORK / "copy", WORK / "out"
    for file in run("git", "ls-files", cwd=REPOSITORY).splitlines():
        if (REPOSITORY / file).is_file():
            (copy / file).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(REPOSITORY / file, copy / file)
    os.chdir(copy)
    Path("Makefile").write_text('deny:\n\ttest -z "$$DENIED"\nverify:\n\ttest -z "$$RED"\npackage:\n\tmkdir $(OUT)\n')
    Path("CHANGELOG.md").write_text("# Changelog\n## 9.8.7 (unreleased)\n### New\nnews\n## 9.8.6\nhistory\n")
    (WORK / "gitconfig").write_text("[user]\nname = Test\nemail = test@example.invalid\n")
    os.environ.update(GIT_CONFIG_GLOBAL=str(WORK / "gitconfig"), CARGO_NET_OFFLINE="true")
    run("sh", "-c", "git init -q -b main && git add . && git commit -qm Start")

    assert not succeeds("deploy/release", "9.8.8", out), "a version without notes"
    assert not succeeds("env", "RED=1", "deploy/release", "9.8.7", out), "failing tests"
    assert not succeeds("env", "DENIED=1", "deploy/release", "9.8.7", out), "a dependency that cargo-deny rejects"
    assert run("git", "status", "--porcelain") == run("git", "tag") == ""

    run("deploy/release", "9.8.7", out)
    assert run("git", "describe", "--dirty") == "v9.8.7"
    assert (out / "NOTES.md").read_text() == "### New\nnews\n"
    assert 'name = "flotilla"\nversion = "9.8.7"' in Path("Cargo.lock").read_text()
    assert "flotilla:9.8.7" in (out / "kubernetes.yaml").read_text()
    assert "appVersion: 9.8.7" in run("tar", "-xOf", out / "flotilla-9.8.7.tgz", "flotilla/Chart.yaml")
    run("sha256sum", "--check", "SHA256SUMS", cwd=out)


if __name__ == "__main__":
    globals()[sys.argv[1]]()
