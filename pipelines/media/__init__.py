"""Where the media lie. `list_root` finds the entries of a `MediaRoot`, which tells them apart and fetches them.

root.py                `MediaRoot`, a directory with its rules, and `MediaEntry`: a file, a folder of frames, an image
  names.py             the kind of an entry, by its path
  frame_names.py       which files of a folder are its frames
  listing.py           all entries below a root (local_tree.py walks through a disk)
  digests.py           what tells the contents of two entries apart
  copies.py            entries with the same contents
  local_files.py       the checks before a file on a disk is opened
  remote_files.py      listings and downloads from a store
"""
