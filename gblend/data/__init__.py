"""Stored clips to batches.

The path of one clip from its shard to a batch:

    run_data.py                     `load_run_data` makes a dataset of T, V and each other split
      run_source.py                 opens the dataset as the run's work began with it
      run_clips.py                  opens the splits and holds V out of train, once for all processes of a machine
        split.py                    which clips a split has, with labels and modalities (clip_index.py reads them)
    batches.py                      which clips are a batch, in this epoch and on this worker
      sampler.py                    the order of the clips, uniform or by weights
      shared_loader.py              makes the batch, in another process if there are loader processes
        stored_clip_dataset.py      goes through the clips of the batch:
          shard_reader.py           a `StoredClip` from a memory map, or the part that a window needs from a store
          clip_memory.py            decodes what a window needs of it, once for all processes
            image_reader.py         JPEG, H.264 or raw bytes to arrays
          choose_window.py          the window: a random one, or the central one (windows.py has its indices)
          inputs.py                 the arrays of the window, which `to_inputs` converts to floats on the device
            crops.py                its frames and flow fields
        batch_slots.py              hands the batch of a loader process to its worker

Augmentation is drawn in one place, and applied in others:

    choose_window.py                draws it into a `Window`: position, scale, crop (resized_crop.py), flip and masks
    crops.py                        applies scale, crop and flip to frames and flow
    inputs.py                       applies the masks to the log-mel, and then the user's transforms (transforms.py)
    training/mixup.py               draws and applies mixup, which needs a whole batch

``unread_audio.py`` counts the clips of which a window has only the start.
``dominant_clips.py`` finds the clips that make up the variance of a tensor.
``stream_loader.py`` makes batches of clips that are in no dataset, for `gblend predict`.
``folds.py`` draws the folds of a cross-validation. `gblend.runs` describes the path from a batch to a step.
"""
