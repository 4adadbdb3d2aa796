"""What the routes of the history share with the routes of other features."""
