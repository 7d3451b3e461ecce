"""Readers of annotations. All return the same table of clips, `gblend.pipelines.annotations.table.Annotations`:

    your own table        user_table.py      what its columns mean (column_names.py, times.py), its rows as text
                                             (table_files.py, text_files.py), table_spans.py; the splits of several
                                             tables (table_splits.py, table_overlap.py, mixed_tables.py)
    a folder tree         folder.py          the folders name classes and splits
    events in videos       events/           read_events.py tells which tool wrote a file, cut_clips.py makes clips

The public datasets are in `gblend.pipelines.sources`. Large ones are read in whole columns (table.py), and small ones
clip by clip (clip_list.py).

labels.py turns the text of labels into classes, and splits.py draws the splits that are not given. Then
`gblend.pipelines.build_manifest` finds the file of every clip (match_files.py), writes the manifest, and reports which
clips exist. frame_folders.py takes folders of frames for videos, frame_rates.py gives each its rate, and lengths.py
compares videos with their annotated lengths.
"""
