"""A file that a person maintains, for commands that change single lines of it."""

from pathlib import Path

from rabbitmq_ec2.settings.text_file import encoding_of


class FileLines:
    """Writing keeps the encoding, the byte order mark, and every byte of the `lines` that were not changed."""

    def __init__(self, file: Path) -> None:
        content = file.read_bytes()
        self._encoding = encoding_of(content)
        if self._encoding in ("utf-16", "utf-32"):  # keep the byte order
            self._encoding += "-le" if content.startswith(b"\xff") else "-be"

        self.lines = content.decode(self._encoding).split("\n")

    def write(self, file: Path) -> None:
        """Replace that file's content."""
        file.write_bytes("\n".join(self.lines).encode(self._encoding))
