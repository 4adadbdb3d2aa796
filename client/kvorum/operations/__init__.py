"""The methods of :class:`kvorum.Client`, with one module for each subject."""
