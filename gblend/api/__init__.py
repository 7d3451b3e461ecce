"""The Python API. Each function returns an object that the next one accepts, and the commands call the same functions.

    Manifest --preprocess--> Dataset --fit------> Run
                                     --compare--> Comparison
                                     --tune-----> SearchResult

`auto` calls them in turn, with pre-trained encoders. Import these names from `gblend`.
"""
