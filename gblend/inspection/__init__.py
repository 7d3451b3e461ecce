"""Statistics and images of a dataset (`gblend inspect`)."""
