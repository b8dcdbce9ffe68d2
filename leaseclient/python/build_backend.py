"""Builds the package for pip (PEP 517). `python3 build_backend.py DIR` writes the wheel into DIR.

With setuptools, an installation would need a package index, and a release's bytes would depend on its version.
"""
import base64
import email
import hashlib
import sys
import tarfile
import zipfile
from pathlib import Path

ROOT = Path(__file__).parent
METADATA = (ROOT / 'PKG-INFO').read_bytes()
NAME = f"fencerider-{email.message_from_bytes(METADATA)['Version']}"
SOURCES = [*sorted(ROOT.glob('fencerider/*.py')), ROOT / 'fencerider/py.typed']
LICENSES = list(ROOT.glob('LICENSE'))  # a release has a copy here
WHEEL = b'Wheel-Version: 1.0\nGenerator: fencerider\nRoot-Is-Purelib: true\nTag: py3-none-any\n'


def build_wheel(wheel_directory: str, config_settings: object = None, metadata_directory: object = None) -> str:
    info = f'{NAME}.dist-info'
    files = {f'fencerider/{path.name}': path.read_bytes() for path in SOURCES}
    files |= {f'{info}/{path.name}': path.read_bytes() for path in LICENSES}
    files |= {f'{info}/METADATA': METADATA, f'{info}/WHEEL': WHEEL}
    record = ''.join(f'{path},sha256={_digest(data)},{len(data)}\n' for path, data in files.items())
    files[f'{info}/RECORD'] = f'{record}{info}/RECORD,,\n'.encode()

    name = f'{NAME}-py3-none-any.whl'
    with zipfile.ZipFile(Path(wheel_directory, name), 'w') as wheel:
        for path, data in files.items():
            entry = zipfile.ZipInfo(path)  # uncompressed, and with a fixed date
            entry.external_attr = 0o100644 << 16
            wheel.writestr(entry, data)
    return name


def build_sdist(sdist_directory: str, config_settings: object = None) -> str:
    name = f'{NAME}.tar.gz'
    with tarfile.open(Path(sdist_directory, name), 'w:gz') as archive:
        for path in *SOURCES, *LICENSES, ROOT / 'PKG-INFO', ROOT / 'pyproject.toml', Path(__file__):
            archive.add(path, f'{NAME}/{path.relative_to(ROOT)}')
    return name


def _digest(data: bytes) -> str:
    return base64.urlsafe_b64encode(hashlib.sha256(data).digest()).decode().rstrip('=')


if __name__ == '__main__':
    build_wheel(sys.argv[1])
