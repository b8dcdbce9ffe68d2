"""A minimal build backend for pip (PEP 517 and 660). `python3 build_backend.py DIR` writes the
wheel to DIR.

It replaces setuptools, which would require a package index at install time, and would make the
bytes of a release depend on the setuptools version.
"""
import base64
import email
import hashlib
import io
import re
import subprocess
import sys
import tarfile
import zipfile
from pathlib import Path

ROOT = Path(__file__).parent
CHECKOUT = ROOT.resolve().parent.parent
# False if this directory has been copied out of the Fencerider repository, for example into another
# project.
IN_CHECKOUT = ROOT.resolve() == CHECKOUT / 'leaseclient/python'
# The placeholder version in a checkout's PKG-INFO. A release has its real version there.
UNRELEASED = '0.0.0'
SOURCES = [*sorted(ROOT.glob('fencerider/*.py')), ROOT / 'fencerider/py.typed']
# This directory contains a LICENSE file only in a release.
LICENSES = list(ROOT.glob('LICENSE'))
WHEEL = b'Wheel-Version: 1.0\nGenerator: fencerider\nRoot-Is-Purelib: true\nTag: py3-none-any\n'


def build_wheel(wheel_directory: str, config_settings: object = None, metadata_directory: object = None) -> str:
    return _write_wheel(wheel_directory, {f'fencerider/{path.name}': path.read_bytes() for path in SOURCES})


def build_editable(wheel_directory: str, config_settings: object = None, metadata_directory: object = None) -> str:
    return _write_wheel(wheel_directory, {'fencerider.pth': bytes(ROOT.resolve()) + b'\n'})


def _write_wheel(wheel_directory: str, files: dict[str, bytes]) -> str:
    package, metadata = _describe()
    info = f'{package}.dist-info'
    files |= {f'{info}/{path.name}': path.read_bytes() for path in LICENSES}
    files |= {f'{info}/METADATA': metadata, f'{info}/WHEEL': WHEEL}
    record = ''.join(f'{path},sha256={_digest(data)},{len(data)}\n' for path, data in files.items())
    files[f'{info}/RECORD'] = f'{record}{info}/RECORD,,\n'.encode()

    name = f'{package}-py3-none-any.whl'
    with zipfile.ZipFile(Path(wheel_directory, name), 'w') as wheel:
        for path, data in files.items():
            # ZipInfo defaults to no compression and a fixed date, which makes the wheel
            # reproducible.
            entry = zipfile.ZipInfo(path)
            entry.external_attr = 0o100644 << 16
            wheel.writestr(entry, data)
    return name


def build_sdist(sdist_directory: str, config_settings: object = None) -> str:
    package, metadata = _describe()
    name = f'{package}.tar.gz'
    with tarfile.open(Path(sdist_directory, name), 'w:gz') as archive:
        for path in *SOURCES, *LICENSES, ROOT / 'pyproject.toml', Path(__file__):
            archive.add(path, f'{package}/{path.relative_to(ROOT)}')
        entry = tarfile.TarInfo(f'{package}/PKG-INFO')
        entry.size = len(metadata)
        archive.addfile(entry, io.BytesIO(metadata))
    return name


def _describe() -> tuple[str, bytes]:
    """Returns the package's versioned name, such as fencerider-1.2.3, and its metadata."""
    metadata = (ROOT / 'PKG-INFO').read_bytes()
    version = email.message_from_bytes(metadata)['Version']
    if version == UNRELEASED:
        version = _version_of_checkout()
    return f'fencerider-{version}', re.sub(rb'(?m)^Version: .*', f'Version: {version}'.encode(), metadata)


def _version_of_checkout() -> str:
    """Derives a version from git. Every commit needs a distinct version, because pip doesn't
    reinstall a package whose version is already installed.

    As in a release, the tag v1.2.3 becomes 1.2.3, and v1.2.3-rc.1 becomes 1.2.3.dev0+rc.1. Four
    commits after v1.2.3, the version is 1.2.3+4.gHASH. If there is no tag, the latest release in
    the changelog is used instead.
    """
    described = _git('describe', '--tags', '--long', '--match', 'v[0-9]*.[0-9]*.[0-9]*')
    tag = re.fullmatch(r'v(\d+\.\d+\.\d+)(-.+)?-(\d+)-(g\w+)', described)
    if tag:
        release, prerelease, distance, commit = tag.groups('')
        release += '.dev0' if prerelease else ''
        local = prerelease if distance == '0' else f'{prerelease}.{distance}.{commit}'
    else:
        release, local = _latest_release(), _git('log', '-1', '--format=g%h', '--no-show-signature')
    local = '.'.join(re.findall('[a-z0-9]+', local.lower()))
    return f'{release}+{local}' if local else release


def _latest_release() -> str:
    changelog = CHECKOUT / 'CHANGELOG.md'
    text = changelog.read_bytes() if IN_CHECKOUT and changelog.is_file() else b''
    heading = re.search(rb'(?m)^## v(\d+\.\d+\.\d+)', text)
    return heading[1].decode() if heading else UNRELEASED


def _git(*words: str) -> str:
    """Runs git in the checkout and returns its output, or an empty string if git is missing or
    fails.
    """
    if not IN_CHECKOUT or not (CHECKOUT / '.git').exists():
        return ''
    try:
        return subprocess.run(['git', *words], cwd=CHECKOUT, capture_output=True, text=True).stdout.strip()
    except OSError:
        return ''


def _digest(data: bytes) -> str:
    return base64.urlsafe_b64encode(hashlib.sha256(data).digest()).decode().rstrip('=')


if __name__ == '__main__':
    build_wheel(sys.argv[1])
