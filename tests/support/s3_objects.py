"""Objects on the S3 server of the tests, read and written with another client than the one under test."""


def put(client, bucket, key, data):
    """Write an object with another client, so that no file system object of the process knows of it."""
    client.put_object(Bucket=bucket, Key=key, Body=data)


def objects(client, bucket, prefix):
    """Read all objects below a prefix with another client."""
    entries = client.list_objects_v2(Bucket=bucket, Prefix=prefix + "/").get("Contents", [])
    return {o["Key"][len(prefix) + 1 :]: client.get_object(Bucket=bucket, Key=o["Key"])["Body"].read() for o in entries}
