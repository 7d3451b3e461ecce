"""Kinds of the notes in the report on a manifest. The report and its JSON file have them as text."""


class LeftOutNote(str):
    """A note about media files that the manifest lacks, and that no model will learn from."""

    __slots__ = ()


class ColumnsNote(str):
    """A note about which columns of a table are read."""

    __slots__ = ()


class SplitNote(str):
    """A note about the splits, which does not matter where all clips are cross-validated."""

    __slots__ = ()


class WarningNote(str):
    """A note that is logged as a warning, and that stays with the scores on the manifest's clips."""

    __slots__ = ()
