"""Which version does pip install from a checkout, and does it follow an edit?"""
import importlib.metadata
import shutil
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

import fencerider

GIT = 'git -c user.name=test -c user.email=test@example.com -c commit.gpgsign=false -c tag.gpgsign=false'


class Package(unittest.TestCase):
    def setUp(self) -> None:
        self.checkout = Path(tempfile.mkdtemp())
        self.addCleanup(shutil.rmtree, self.checkout)
        self.library = self.checkout / 'leaseclient/python'
        shutil.copytree(Path(fencerider.__file__).parent.parent, self.library)
        (self.checkout / 'CHANGELOG.md').write_text('## Unreleased\n\n## v1.1.0\n\n## v1.0.0\n')

    def shell(self, script: str) -> str:
        return subprocess.run(script, shell=True, cwd=self.checkout, check=True, stdout=subprocess.PIPE, text=True).stdout.strip()

    def version(self) -> str:
        wheel = self.shell(f'rm -f *.whl; {sys.executable} {self.library}/build_backend.py .; echo *.whl')
        return wheel.split('-')[1]

    def commit(self) -> str:
        return self.shell(f'git init -q; {GIT} commit -q --allow-empty -m next; git rev-parse --short HEAD')

    def test_each_commit_has_its_version(self) -> None:
        self.assertEqual(self.version(), '1.1.0')
        self.assertEqual(f'1.1.0+g{self.commit()}', self.version())
        for tag, version in ('v1.2.0-RC.1', '1.2.0.dev0+rc.1'), ('v1.2.0', '1.2.0'):
            self.commit()
            self.shell(f'{GIT} tag {tag}')
            self.assertEqual(self.version(), version)
        self.assertEqual(f'1.2.0+1.g{self.commit()}', self.version())

    def test_an_editable_installation_follows_the_checkout(self) -> None:
        self.shell(f'{sys.executable} -m pip install -q --no-index --no-cache-dir --target site -e {self.library}')
        (self.library / 'fencerider/__init__.py').write_text('print("edited")')

        self.assertEqual(self.shell(f'''{sys.executable} -I -S -c 'import site; site.addsitedir("site"); import fencerider' '''), 'edited')
        installed, = importlib.metadata.distributions(path=[str(self.checkout / 'site')])
        self.assertEqual(installed.version, '1.1.0')


unittest.main()
